/** An alias check: as healthy as the checks of another service, including those of its node. */
import type { CheckStatus, HealthCheck } from '../mesh/catalog/check.ts'
import type { CheckRunner, Outcome, Report } from './poll.ts'

/** The service that an alias follows: its checks, whether it exists, and notification of changes. */
export interface AliasTarget {
  checks(): Iterable<HealthCheck>
  exists(): boolean
  subscribe(onChange: () => void): { close(): void }
  /** Name of the target, for the output when it does not exist. */
  name: string
}

export class Alias implements CheckRunner {
  readonly #target: AliasTarget
  readonly #report: Report
  #subscription: { close(): void } | undefined

  constructor(target: AliasTarget, report: Report) {
    this.#target = target
    this.#report = report
  }

  start(): void {
    this.#subscription = this.#target.subscribe(() => this.#evaluate())
    this.#evaluate()
  }

  stop(): void {
    this.#subscription?.close()
  }

  #evaluate(): void {
    const { status, output } = aliasOutcome(this.#target)
    this.#report(status, output)
  }
}

/**
 * True if a check's output gives no reason for a failure. That is the case for a check that has not run yet, and for an alias of such a
 * check.
 */
export function lacksReason(output: string): boolean {
  return output === '' || output.endsWith(' failing: ')
}

export function aliasOutcome(target: AliasTarget): Outcome {
  let status: CheckStatus = 'passing'
  let output = 'No checks found.'
  for (const check of target.checks()) {
    if (check.status === 'passing') {
      if (status === 'passing') output = 'All checks passing.'
      continue
    }
    if (status === 'warning' && check.status === 'warning') continue
    status = check.status === 'warning' ? 'warning' : 'critical'
    // Leave out the output of another alias check. If two aliases follow each other, their outputs would grow without end.
    output = `Aliased check ${JSON.stringify(check.name)} failing: ${check.type === 'alias' ? '' : check.output}`
    if (status === 'critical') return { status, output }
  }
  if (output === 'No checks found.' && !target.exists()) return { status: 'critical', output: `${target.name} could not be found` }
  return { status, output }
}
