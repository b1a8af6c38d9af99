/** The checks of an agentless proxy (checks/check-set.ts). Their published state goes into the reports of its node. */
import { CheckSet, type CheckEntry } from '../checks/check-set.ts'
import { healthCheckOf } from '../checks/health-check.ts'
import type { Outcome } from '../checks/poll.ts'
import { systemClock, type Timer } from '../lib/clock.ts'
import { MeshError } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import type { CheckDefinition, CheckStatus, HealthCheck } from '../mesh/catalog/check.ts'
import { isScriptCheck, serviceCheckId } from '../mesh/catalog/registration.ts'
import type { NodeService } from '../mesh/catalog/service.ts'

const updateIntervalMs = 300_000

interface NodeCheck extends CheckEntry {
  definition: CheckDefinition
  published: HealthCheck
}

export interface TtlReport extends Outcome {
  untilMs: number
}

export interface CheckedService {
  service: NodeService
  checks: readonly CheckDefinition[]
}

export class NodeChecks extends CheckSet<NodeCheck> {
  readonly #onChange: () => void
  #isChangePending = false
  #hurry: Timer | undefined

  constructor(services: readonly CheckedService[], { logger, onChange }: { logger: Logger; onChange: () => void }) {
    super({ clock: systemClock, logger, updateIntervalMs, hasService: id => services.some(({ service }) => service.id === id) })
    this.#onChange = onChange
    for (const { service, checks } of services) {
      for (const [i, definition] of checks.entries()) {
        const checkId = serviceCheckId(service.id, checks, i)
        const name = definition.name || `Service '${service.service}' check`
        const check = healthCheckOf(definition, { node: '', checkId, name, service }, true)
        // Report DeregisterCriticalServiceAfter to the server, which must deregister the service if this process is gone.
        const { deregisterCriticalServiceAfterMs } = definition
        if (deregisterCriticalServiceAfterMs) check.definition = { deregisterCriticalServiceAfterMs }
        this.insert({ definition, check, published: check })
      }
    }
  }

  get all(): HealthCheck[] {
    return [...this.entries.values()].map(({ published }) => published)
  }

  /**
   * Initializes the checks in a hot restart, so that a healthy service does not appear to fail. It runs each polled check once, and adopts
   * the last TTL reports.
   */
  async takeOver(reports: Readonly<Record<string, TtlReport>>): Promise<void> {
    await Promise.all(
      [...this.entries].map(async ([id, entry]) => {
        const outcome = reports[id] ?? (await this.firstResult(entry.definition, true))
        if (outcome) this.setOutcome(entry, outcome.status, outcome.output, outcome.cause)
        entry.expiresAtMs = reports[id]?.untilMs
        entry.published = entry.check
      }),
    )
  }

  start(): void {
    for (const id of this.entries.keys()) this.run(id)
  }

  /** Runs the failing checks of a service now, and every `everyMs` until they pass. Script checks cost more, so they keep their interval. */
  hurry(serviceId: string, everyMs: number, until: AbortSignal): void {
    const failing = [...this.entries.values()].filter(
      ({ check, definition }) => check.serviceId === serviceId && check.status === 'critical' && !isScriptCheck(definition),
    )
    if (until.aborted || failing.every(each => each.runner?.runNow === undefined)) return
    for (const each of failing) each.runner?.runNow?.()
    this.#hurry = systemClock.after(everyMs, () => this.hurry(serviceId, everyMs, until))
  }

  /** Records the app's update of a TTL check. Returns it in the form that a successor process needs after a hot restart. */
  report(checkId: string, status: CheckStatus, output: string): TtlReport {
    const entry = this.entries.get(checkId)
    if (!entry) {
      const known = [...this.entries].filter(([, { definition }]) => definition.ttlMs).map(([id]) => id)
      throw new MeshError('not-found', `Unknown check ID ${JSON.stringify(checkId)}; TTL checks here: ${known.join(', ') || 'none'}`)
    }
    const limited = this.renewTtl(entry, output)
    this.update(entry, status, limited)
    return { status, output: limited, untilMs: entry.expiresAtMs! }
  }

  close(): void {
    this.#hurry?.cancel()
    for (const entry of this.entries.values()) this.stop(entry)
  }

  /** Changes are batched in a microtask, so that a check and its aliases cause a single report. */
  protected publish(entry: NodeCheck): void {
    this.cancelDeferred(entry)
    entry.published = entry.check
    if (this.#isChangePending) return
    this.#isChangePending = true
    queueMicrotask(() => {
      this.#isChangePending = false
      this.#onChange()
    })
  }
}
