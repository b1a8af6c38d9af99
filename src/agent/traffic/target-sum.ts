/** Adds up what the proxies of a service report about the targets of one upstream. */
import { shown } from '../../mesh/names/service-name.ts'
import type { Target, UpstreamCounts } from '../../wire/traffic-report.ts'

export class TargetSum {
  /** Set if a proxy sends all calls of this upstream to one service of a peer or of another partition. */
  only: Target | undefined
  /** Denied requests per second, keyed by the qualified name of the target. */
  readonly denials = new Map<string, { target: Target; rate: number }>()
  readonly failovers = new Set<string>()

  add({ target, deniedBy = [], failovers = [] }: UpstreamCounts, windowMs: number): void {
    this.only ??= target
    for (const { count, ...by } of deniedBy) {
      const rate = (this.denials.get(shown(by))?.rate ?? 0) + (count * 1000) / windowMs
      this.denials.set(shown(by), { target: by, rate })
    }
    for (const each of failovers) this.failovers.add(each)
  }
}
