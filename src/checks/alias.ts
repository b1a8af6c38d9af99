/** An alias check: as healthy as the checks of another service, including those of its node. */
import type { HealthCheck } from '../mesh/catalog/check.ts'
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
    const { status, output, cause } = aliasOutcome(this.#target)
    this.#report(status, output, cause)
  }
}

/**
 * True if a check's output gives no reason for a failure. That is the case for a check that has not run yet, and for an alias of such a
 * check.
 */
export function lacksReason({ output, cause }: Pick<HealthCheck, 'output' | 'cause'>): boolean {
  return output === '' || cause?.kind === 'unexplained'
}

export function aliasOutcome(target: AliasTarget): Outcome {
  const checks = [...target.checks()]
  const failing = checks.filter(each => each.status !== 'passing')
  const worst = failing.find(each => each.status !== 'warning') ?? failing[0]
  if (worst) {
    // Leave out the output of another alias check. If two aliases follow each other, their outputs would grow without end.
    const reason = worst.type === 'alias' ? '' : worst.output
    return {
      status: worst.status === 'warning' ? 'warning' : 'critical',
      output: `Aliased check ${JSON.stringify(worst.name)} failing: ${reason}`,
      ...(reason === '' && { cause: { kind: 'unexplained' } }),
    }
  }
  if (checks.length > 0) return { status: 'passing', output: 'All checks passing.' }
  return target.exists()
    ? { status: 'passing', output: 'No checks found.' }
    : { status: 'critical', output: `${target.name} could not be found` }
}
