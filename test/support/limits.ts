/** Changes limits of this process for the duration of one test. */
import type { Test } from 'tap'

export function setLimits<L extends object>(t: Pick<Test, 'teardown'>, defaults: Readonly<L>, limits: Partial<L>): void {
  const before = { ...defaults }
  Object.assign(defaults, limits)
  t.teardown(() => Object.assign(defaults, before))
}
