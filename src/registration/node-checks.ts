/**
 * Runs the checks of the services on a node without an agent, as an agent would. A new status is reported at once; a new output alone waits for
 * five minutes, so that it does not wake the readers of the catalog.
 */
import { healthCheckOf } from '../checks/health-check.ts'
import { systemClock, type Timer } from '../lib/clock.ts'
import { MeshError } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import { aliasOutcome } from '../checks/alias.ts'
import { defaultOutputSize, Poll, withThresholds, type CheckRunner, type Outcome } from '../checks/poll.ts'
import { probeOf } from '../checks/probes.ts'
import { limitOutput, Ttl } from '../checks/ttl.ts'
import type { CheckDefinition, CheckStatus, HealthCheck } from '../mesh/check.ts'
import { isAliasCheck, isScriptCheck, serviceCheckId } from '../mesh/registration.ts'
import type { NodeService } from '../mesh/service.ts'

const outputIntervalMs = 300_000

interface OwnCheck {
  definition: CheckDefinition
  /** As the catalog has it. */
  reported: HealthCheck
  latest: Outcome
  runner?: CheckRunner
  deferred?: Timer
  /** Wall-clock ms: until when a report to the previous process counts. */
  untilMs?: number
}

export interface TtlReport extends Outcome {
  untilMs: number
}

export interface CheckedService {
  service: NodeService
  checks: readonly CheckDefinition[]
}

export class NodeChecks {
  readonly #checks = new Map<string, OwnCheck>()
  readonly #services: readonly CheckedService[]
  readonly #logger: Logger
  readonly #onChange: () => void
  #hurry: Timer | undefined

  constructor(services: readonly CheckedService[], { logger, onChange }: { logger: Logger; onChange: () => void }) {
    this.#services = services
    this.#logger = logger
    this.#onChange = onChange
    for (const { service, checks } of services) {
      for (const [i, definition] of checks.entries()) {
        const checkId = serviceCheckId(service.id, checks, i)
        const name = definition.name || `Service '${service.service}' check`
        const reported = healthCheckOf(definition, { node: '', checkId, name, service }, true)
        this.#checks.set(checkId, { definition, reported, latest: { status: reported.status as CheckStatus, output: '' } })
      }
    }
  }

  /** Their present state. */
  get all(): HealthCheck[] {
    return [...this.#checks.values()].map(({ reported }) => reported)
  }

  /**
   * For a process that takes over from another: a service that works must not seem to fail. Runs each polled check once, and takes the last reports of the
   * app as its own.
   */
  async takeOver(reports: Readonly<Record<string, TtlReport>>): Promise<void> {
    const first = AbortSignal.timeout(1000)
    await Promise.all(
      [...this.#checks].map(async ([id, check]) => {
        const probe = probeOf(check.definition)
        if (probe) this.#set(check, await probe(check.definition, first).catch(() => check.latest))
        const report = reports[id]
        if (report === undefined) return
        this.#set(check, { status: report.status, output: report.output })
        check.untilMs = report.untilMs
      }),
    )
    this.#followAliases()
  }

  start(): void {
    for (const check of this.#checks.values()) {
      check.runner = this.#runnerOf(check)
      check.runner?.start()
    }
    this.#followAliases()
  }

  /** The checks of a service run at once, and again until they pass. Programs cost more, and run at their interval. */
  hurry(serviceId: string, everyMs: number, until: AbortSignal): void {
    const failing = [...this.#checks.values()].filter(
      each => each.reported.serviceId === serviceId && each.latest.status === 'critical' && !isScriptCheck(each.definition),
    )
    if (until.aborted || failing.every(each => each.runner?.runNow === undefined)) return
    for (const each of failing) each.runner?.runNow?.()
    this.#hurry = systemClock.after(everyMs, () => this.hurry(serviceId, everyMs, until))
  }

  /** A report of the app about one of its TTL checks. Returns it as a successor needs it. */
  report(checkId: string, status: CheckStatus, output: string): TtlReport {
    const check = this.#checks.get(checkId)
    if (!check) {
      const known = [...this.#checks].filter(([, { definition }]) => definition.ttlMs).map(([id]) => id)
      throw new MeshError('not-found', `Unknown check ID ${JSON.stringify(checkId)}; TTL checks here: ${known.join(', ') || 'none'}`)
    }
    if (!(check.runner instanceof Ttl)) throw new MeshError('invalid', `CheckID ${JSON.stringify(checkId)} does not have associated TTL`)
    const limited = limitOutput(output, check.definition.outputMaxSize || defaultOutputSize)
    check.runner.renew(limited)
    this.#take(check, { status, output: limited })
    return { status, output: limited, untilMs: Date.now() + (check.definition.ttlMs ?? 0) }
  }

  close(): void {
    this.#hurry?.cancel()
    for (const { runner, deferred } of this.#checks.values()) {
      runner?.stop()
      deferred?.cancel()
    }
  }

  #runnerOf(check: OwnCheck): CheckRunner | undefined {
    const { definition } = check
    const take = (status: CheckStatus, output: string) => this.#take(check, { status, output })
    const probe = probeOf(definition)
    if (probe) {
      const outputMaxSize = definition.outputMaxSize || defaultOutputSize
      return new Poll({
        clock: systemClock,
        intervalMs: definition.intervalMs ?? 0,
        probe: stop => probe({ ...definition, outputMaxSize }, stop),
        report: withThresholds(definition, take),
        eager: !isScriptCheck(definition),
      })
    }
    return isAliasCheck(definition)
      ? undefined
      : new Ttl({
          clock: systemClock,
          ttlMs: definition.ttlMs ?? 0,
          report: take,
          ...(check.untilMs !== undefined && { remainingMs: Math.max(0, check.untilMs - Date.now()) }),
        })
  }

  #take(check: OwnCheck, outcome: Outcome): void {
    const { status: before, output } = check.reported
    check.latest = outcome
    // The first output says that the check has run.
    if (before === outcome.status && output !== '') {
      check.deferred ??= systemClock.after(outputIntervalMs, () => {
        this.#set(check, check.latest)
        this.#onChange()
      })
      return
    }
    this.#set(check, outcome)
    const { checkId, serviceId } = check.reported
    if (before !== outcome.status)
      this.#logger.info({ check: checkId, service: serviceId, status: outcome.status }, 'check changed its status')
    this.#followAliases()
    this.#onChange()
  }

  #set(check: OwnCheck, outcome: Outcome): void {
    check.deferred?.cancel()
    check.deferred = undefined
    check.latest = outcome
    check.reported = { ...check.reported, ...outcome }
  }

  #followAliases(): void {
    for (const check of this.#checks.values()) {
      const { aliasService } = check.definition
      if (!isAliasCheck(check.definition)) continue
      const outcome = aliasOutcome({
        name: `Service ${aliasService}`,
        checks: () => this.all.filter(({ serviceId }) => serviceId === aliasService),
        exists: () => this.#services.some(({ service }) => service.id === aliasService),
        subscribe: () => ({ close() {} }),
      })
      this.#set(check, outcome)
    }
  }
}
