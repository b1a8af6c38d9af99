/**
 * Runs the checks of one node and stores their state. A subclass publishes the results: an agent writes them to its catalog, and an
 * agentless proxy reports them to a server. A new status is published at once. If only the output changes, it is published after the update
 * interval, so that it does not wake blocking queries. The exception is the first output that explains a failure, which is published at
 * once.
 */
import type { Clock, Timer } from '../lib/clock.ts'
import { formatDuration } from '../lib/duration.ts'
import { MeshError } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import {
  deregisterAfterMs,
  type CheckDefinition,
  type CheckStatus,
  type HealthCheck,
  type CheckCause,
  withState,
} from '../mesh/catalog/check.ts'
import { isAliasCheck, isScriptCheck } from '../mesh/catalog/registration.ts'
import { Alias, lacksReason, type AliasTarget } from './alias.ts'
import { OnDemandProbe } from './on-demand.ts'
import { defaultOutputSize, minIntervalMs, Poll, withThresholds, type CheckRunner, type Report, type Outcome } from './poll.ts'
import { probeOf } from './probes.ts'
import { limitOutput, Ttl } from './ttl.ts'
import { Loopback } from '../lib/dial/loopback.ts'

const firstResultMs = 1000
const shortageLogMs = 60_000

export interface CheckEntry {
  check: HealthCheck
  /** Absent for maintenance checks, which nothing runs. */
  definition?: CheckDefinition
  /** TTL checks: when the last report expires, in wall-clock ms. */
  expiresAtMs?: number
  runner?: CheckRunner
  onDemand?: OnDemandProbe
  /** Timer that publishes a changed output after the update interval. */
  deferred?: Timer
  /** Time at which the check became critical, in monotonic milliseconds; unset while it is not critical. */
  criticalSince?: number
  removed?: boolean
  /** True once the first output that explains a failure was published without waiting for the update interval. */
  wasExplained?: boolean
}

/** How much check output is kept. */
export interface OutputRule {
  maxBytes: number
  discard: boolean
}

export interface CheckSetOptions {
  clock: Clock
  logger: Logger
  updateIntervalMs: number
  hasService: (id: string) => boolean
  /** Defined for a TCP check that must not connect while its app works (on-demand.ts). `connect` replaces its probe. Called before each run. */
  onDemand?: (check: HealthCheck) => { connect?: () => Promise<Outcome> } | undefined
  /** Redirects a check of a service with `Expose.Checks`, so that it reaches the app through the sidecar. */
  reroute?: (check: HealthCheck, definition: CheckDefinition) => CheckDefinition
}

export abstract class CheckSet<Entry extends CheckEntry> {
  readonly #options: CheckSetOptions
  protected readonly entries = new Map<string, Entry>()
  /** Check IDs by service ID. The empty ID stands for the node. */
  readonly #byService = new Map<string, Set<string>>()
  /** Change listeners of the alias checks, by the ID of the local service that they follow. */
  readonly #followers = new Map<string, Set<() => void>>()
  #output: OutputRule = { maxBytes: defaultOutputSize, discard: false }
  #shortageLoggedMs = -Infinity

  constructor(options: CheckSetOptions) {
    this.#options = options
  }

  protected abstract publish(entry: Entry): void

  run(id: string): void {
    const entry = this.entries.get(id)
    if (!entry?.definition || entry.runner || entry.removed) return
    this.#warnOfTimes(id, entry.definition)
    entry.runner = this.#runner(entry.definition, entry)
    entry.runner.start()
  }

  /** Sets the output limits. They apply from the next output of each check. */
  limitOutput(rule: OutputRule): void {
    this.#output = rule
  }

  get(id: string): HealthCheck | undefined {
    return this.entries.get(id)?.check
  }

  definitionOf(id: string): CheckDefinition | undefined {
    return this.entries.get(id)?.definition
  }

  ofService(serviceId: string): HealthCheck[] {
    return [...(this.#byService.get(serviceId) ?? [])].sort().map(id => this.entries.get(id)!.check)
  }

  isRunning(id: string): boolean {
    return this.entries.get(id)?.runner !== undefined
  }

  /** Runs the checks of a service now instead of at their next interval. */
  runChecksNow(serviceId: string): void {
    for (const id of this.#byService.get(serviceId) ?? []) {
      const entry = this.entries.get(id)
      entry?.onDemand?.suspect()
      entry?.runner?.runNow?.()
    }
  }

  /** Runs a new polled check once. Returns undefined for other kinds of checks, and if there is no result within a second. */
  async firstResult(
    definition: CheckDefinition,
    mayRunProgram: boolean,
  ): Promise<Pick<Outcome, 'status' | 'output' | 'cause'> | undefined> {
    const probe = probeOf(definition)
    if (!probe || (isScriptCheck(definition) && !mayRunProgram)) return undefined
    const stop = new AbortController()
    let timer: Timer | undefined
    const late = new Promise<undefined>(resolve => (timer = this.#options.clock.after(firstResultMs, () => resolve(undefined))))
    const outputMaxSize = this.#maxBytes(definition)
    const run = async () => {
      const { status, output, cause, shortage } = await probe({ ...definition, outputMaxSize }, stop.signal, new Loopback())
      if (shortage !== undefined) return undefined
      return this.#output.discard ? { status, output: '' } : { status, output, ...(cause && { cause }) }
    }
    try {
      return await Promise.race([run().catch(() => undefined), late])
    } finally {
      timer?.cancel()
      stop.abort()
    }
  }

  /** Services with a check that has been critical for longer than DeregisterCriticalServiceAfter. */
  overdueServices(): string[] {
    const now = this.#options.clock.monotonicMs()
    const overdue = new Set<string>()
    for (const { check, definition, criticalSince } of this.entries.values()) {
      if (check.serviceId !== '' && criticalSince !== undefined && now - criticalSince >= deregisterAfterMs(definition))
        overdue.add(check.serviceId)
    }
    return [...overdue]
  }

  protected insert(entry: Entry): void {
    this.entries.set(entry.check.checkId, entry)
    setOf(this.#byService, entry.check.serviceId).add(entry.check.checkId)
  }

  protected delete(entry: Entry): void {
    const { checkId, serviceId } = entry.check
    this.entries.delete(checkId)
    const ids = this.#byService.get(serviceId)
    ids?.delete(checkId)
    if (ids?.size === 0) this.#byService.delete(serviceId)
    this.stop(entry)
  }

  protected stop(entry: Entry): void {
    entry.removed = true
    entry.runner?.stop()
    this.cancelDeferred(entry)
  }

  /** Restarts the time-to-live. Returns the output, cut to its limit. */
  protected renewTtl(entry: Entry, output: string): string {
    const { check, definition, runner } = entry
    if (!(runner instanceof Ttl)) throw new MeshError('invalid', `CheckID ${JSON.stringify(check.checkId)} does not have associated TTL`)
    const limited = limitOutput(output, this.#maxBytes(definition))
    runner.renew(limited)
    entry.expiresAtMs = this.#options.clock.nowMs() + (definition?.ttlMs ?? 0)
    return limited
  }

  protected aliasTarget({ aliasService: serviceId = '' }: CheckDefinition): AliasTarget {
    return {
      name: `Service ${serviceId}`,
      checks: () => [...this.ofService(''), ...(serviceId === '' ? [] : this.ofService(serviceId))],
      exists: () => serviceId === '' || this.#options.hasService(serviceId),
      subscribe: onChange => {
        const followers = setOf(this.#followers, serviceId)
        followers.add(onChange)
        return { close: () => followers.delete(onChange) }
      },
    }
  }

  protected cancelDeferred(entry: Entry): void {
    entry.deferred?.cancel()
    entry.deferred = undefined
  }

  protected update(entry: Entry, status: CheckStatus, output: string, cause?: CheckCause): void {
    if (entry.removed) return
    const before = entry.check
    if (!this.setOutcome(entry, status, output, cause)) return
    if (before.status !== status) {
      this.#options.logger.info({ check: before.checkId, service: before.serviceId, status }, 'check changed its status')
      this.publish(entry)
      return
    }
    // `status` shows why an `https://` app fails, and that changes when the app restarts with another certificate.
    if (status !== 'passing' && this.#options.onDemand?.(entry.check)?.connect) return this.publish(entry)
    // A check starts as critical, so its first failure changes only the output, not the status. Publish that output at once.
    const isFirstReason = status !== 'passing' && !entry.wasExplained && lacksReason(before) && !lacksReason({ output, cause })
    if (!isFirstReason) return this.defer(entry)
    entry.wasExplained = true
    this.publish(entry)
  }

  protected defer(entry: Entry): void {
    entry.deferred ??= this.#options.clock.after(this.#options.updateIntervalMs, () => this.publish(entry))
  }

  protected setOutcome(entry: Entry, status: string, given: string, cause?: CheckCause): boolean {
    const output = this.#output.discard ? '' : given
    const next = withState(entry.check, { status, output, cause: output === '' ? undefined : cause })
    if (entry.check.status === status && entry.check.output === output && entry.check.cause?.kind === next.cause?.kind) return false
    entry.check = next
    if (status === 'critical') entry.criticalSince ??= this.#options.clock.monotonicMs()
    else entry.criticalSince = undefined
    this.notifyAliases(entry.check.serviceId)
    return true
  }

  /** Notifies the alias checks that follow a service. A change in a node check notifies the aliases of all services on the node. */
  protected notifyAliases(serviceId: string): void {
    const followers = serviceId === '' ? [...this.#followers.values()] : [this.#followers.get(serviceId) ?? []]
    for (const listener of followers.flatMap(each => [...each])) listener()
  }

  #runner(definition: CheckDefinition, entry: Entry): CheckRunner {
    const { clock } = this.#options
    const report: Report = (status, output, cause) => this.update(entry, status, output, cause)
    const onShortage = (code: string) => this.#keepStatus(entry, code)
    const counted = withThresholds(definition, report)
    const probe = probeOf(definition)
    if (probe) {
      const loopback = new Loopback()
      const run = (stop: AbortSignal) =>
        probe(
          { ...(this.#options.reroute?.(entry.check, definition) ?? definition), outputMaxSize: this.#maxBytes(definition) },
          stop,
          loopback,
        )
      const onDemand = (entry.onDemand = definition.tcp ? new OnDemandProbe(definition.tcp, entry.check.status) : undefined)
      return new Poll({
        clock,
        intervalMs: definition.intervalMs ?? 0,
        probe: stop => {
          const app = onDemand && this.#options.onDemand?.(entry.check)
          return app ? onDemand.run(app.connect ?? (() => run(stop))) : run(stop)
        },
        report: counted,
        onShortage,
        eager: !isScriptCheck(definition),
      })
    }
    if (isAliasCheck(definition)) return new Alias(this.aliasTarget(definition), report)
    return new Ttl({
      clock,
      ttlMs: definition.ttlMs ?? 0,
      report,
      onShortage,
      remainingMs: entry.expiresAtMs === undefined ? undefined : Math.max(0, entry.expiresAtMs - clock.nowMs()),
      lastOutput: entry.check.output,
    })
  }

  /** Handles a check that could not run for lack of a local resource. The check keeps its status, as it would while the agent is down. */
  #keepStatus(entry: Entry, code: string): void {
    const { clock, logger } = this.#options
    const nowMs = clock.monotonicMs()
    const text = `the check could not run and keeps its status: this process or its host is out of descriptors, memory, processes or ports (${code})`
    this.update(entry, entry.check.status as CheckStatus, text)
    // Restart the time that counts towards deregistration, because the service may have recovered while the check could not run.
    if (entry.criticalSince !== undefined) entry.criticalSince = nowMs
    if (nowMs - this.#shortageLoggedMs < shortageLogMs) return
    this.#shortageLoggedMs = nowMs
    logger.error(
      { check: entry.check.checkId },
      `${text}. Raise the limit (LimitNOFILE or TasksMax of systemd, ulimit), or look for a client that leaks connections`,
    )
  }

  #maxBytes(definition: CheckDefinition | undefined): number {
    return Math.min(definition?.outputMaxSize || this.#output.maxBytes, this.#output.maxBytes)
  }

  /** Warns about times without a unit, which are nanoseconds: they were probably meant as seconds. */
  #warnOfTimes(check: string, { intervalMs = 0, timeoutMs = 0 }: CheckDefinition): void {
    const { logger } = this.#options
    if (intervalMs > 0 && intervalMs < minIntervalMs) {
      logger.warn({ check, interval: formatDuration(intervalMs) }, 'check interval is below 1s; the check runs every second')
    }
    if (timeoutMs > 0 && timeoutMs < 1) {
      logger.warn({ check, timeout: formatDuration(timeoutMs) }, 'check timeout is below 1ms; write it with a unit, such as "5s"')
    }
  }
}

function setOf<T>(map: Map<string, Set<T>>, key: string): Set<T> {
  const known = map.get(key)
  if (known) return known
  const made = new Set<T>()
  map.set(key, made)
  return made
}
