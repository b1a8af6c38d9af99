/**
 * The checks that this agent runs: their state, their runners and their sync to the catalog. A change of status is written at once. A
 * change of only the output waits for the update interval, so that it does not wake blocking queries; the first reason of a failure does not.
 */
import { isDeepStrictEqual } from 'node:util'
import { inTime } from '../../lib/abort.ts'
import { messageOf, MeshError } from '../../lib/errors.ts'
import type { Clock, Timer } from '../../lib/clock.ts'
import { formatDuration } from '../../lib/duration.ts'
import type { Logger } from '../../lib/log.ts'
import type { CheckDefinition, CheckStatus, HealthCheck } from '../../mesh/check.ts'
import { isAliasCheck, isScriptCheck } from '../../mesh/registration.ts'
import { Alias, aliasOutcome, lacksReason, type AliasTarget } from '../../checks/alias.ts'
import { defaultOutputSize, minIntervalMs, Poll, withThresholds, type CheckRunner, type Report } from '../../checks/poll.ts'
import { probeOf } from '../../checks/probes.ts'
import { limitOutput, Ttl } from '../../checks/ttl.ts'
import type { Catalog } from '../catalog/catalog.ts'
import { nameKey } from '../../mesh/service-name.ts'
import { keys } from '../catalog/keys.ts'
import type { LocalRecords, StoredCheck } from './local-records.ts'
import type { ScriptProofs } from './script-proofs.ts'
import type { Tables } from '../catalog/tables.ts'
import { compareText } from '../../lib/order.ts'

const retryMs = 5000
const minDeregisterMs = 60_000
const firstResultMs = 1000
/** With `keepsReports`, a report is answered when the catalog has it, or after this time. */
const reportWaitMs = 2000

interface LocalCheck extends StoredCheck {
  runner?: CheckRunner
  /** Writes a changed output after the update interval. */
  deferred?: Timer
  retry?: Timer
  dirty: boolean
  syncing?: Promise<void>
  /** Monotonic ms; set while critical. */
  criticalSince?: number
  removed: boolean
  /** The first reason of a failure was written without waiting for the update interval. */
  wasExplained?: boolean
  /** Why this check may run a program: a configuration file names it, or this agent took it over the API. */
  program: ProgramSource | undefined
}

export type ProgramSource = 'files' | 'api'

/** How much check output is kept. */
export interface OutputRule {
  maxBytes: number
  discard: boolean
}

export interface LocalChecksOptions {
  records: LocalRecords
  tables: Tables
  catalog: Pick<Catalog, 'change'>
  node: string
  clock: Clock
  logger: Logger
  updateIntervalMs: number
  hasService: (id: string) => boolean
  /** Points an exposed check at its sidecar. */
  reroute: (check: HealthCheck, definition: CheckDefinition) => CheckDefinition
  /** The store may be away for a while: a report of a TTL check counts at once, and is written when it is back. */
  keepsReports?: boolean
  /** Without them the API brings no programs. */
  proofs?: ScriptProofs | undefined
}

export class LocalChecks {
  readonly #options: LocalChecksOptions
  readonly #checks = new Map<string, LocalCheck>()
  /** Check ids by service; the empty id stands for the node. */
  readonly #byService = new Map<string, Set<string>>()
  /** Aliases of a local service, by service id. */
  readonly #followers = new Map<string, Set<() => void>>()
  #output: OutputRule = { maxBytes: defaultOutputSize, discard: false }
  #runsApiPrograms = false
  #closed = false

  constructor(options: LocalChecksOptions) {
    this.#options = options
  }

  /** Applies from the next output of each check. */
  limitOutput(rule: OutputRule): void {
    this.#output = rule
  }

  /** `enable_script_checks`: programs of checks that were registered over the API start or end. */
  set runsApiPrograms(enabled: boolean) {
    this.#runsApiPrograms = enabled
    for (const [id, local] of this.#checks) {
      if (local.program !== 'api') continue
      if (enabled) this.run(id)
      else {
        local.runner?.stop()
        local.runner = undefined
      }
    }
    this.warnOfIdlePrograms()
  }

  get runsApiPrograms(): boolean {
    return this.#runsApiPrograms
  }

  /** Nothing tells whether these services work: their checks keep the status that they had. */
  warnOfIdlePrograms(): void {
    const idle = [...this.#checks].filter(([, local]) => isScriptCheck(local.definition ?? {}) && !this.#mayRun(local)).map(([id]) => id)
    if (idle.length === 0) return
    this.#options.logger.warn(
      { checks: idle },
      'these checks run a program and do not run here: they came from a backup or other data, or enable_script_checks is off; register them again, or define them in a configuration file',
    )
  }

  get(id: string): HealthCheck | undefined {
    return this.#checks.get(id)?.check
  }

  definitionOf(id: string): CheckDefinition | undefined {
    return this.#checks.get(id)?.definition
  }

  /** By id. */
  all(): Map<string, HealthCheck> {
    return new Map([...this.#checks].map(([id, { check }]): [string, HealthCheck] => [id, check]).sort((a, b) => compareText(a[0], b[0])))
  }

  ofService(serviceId: string): HealthCheck[] {
    return [...(this.#byService.get(serviceId) ?? [])].sort().map(id => this.#checks.get(id)!.check)
  }

  /** Adds a check without running it. A known check of the same service keeps its state, and an unchanged one keeps running. */
  add(check: HealthCheck, definition: CheckDefinition | undefined, { expiresAtMs, source }: Added = {}): HealthCheck {
    const program = definition && isScriptCheck(definition) ? source : undefined
    const before = this.#checks.get(check.checkId)
    if (before && definition && runsOn(before, { check, definition, program })) return before.check
    if (before) {
      this.#halt(before)
      this.#unlink(before.check)
    }
    const kept = before?.check.serviceId === check.serviceId ? before : undefined
    if (before && !kept) this.#reportTakeover(before.check, check)
    const state = kept ? { status: kept.check.status, output: kept.check.output } : {}
    const local: LocalCheck = { check: { ...check, ...state }, definition, expiresAtMs, dirty: false, removed: false, program }
    if (definition && isAliasCheck(definition)) {
      const { status, output } = aliasOutcome(this.#aliasTarget(definition))
      local.check = { ...local.check, status, output }
    }
    if (local.check.status === 'critical') local.criticalSince = kept?.criticalSince ?? this.#options.clock.monotonicMs()
    this.#checks.set(check.checkId, local)
    setOf(this.#byService, check.serviceId).add(check.checkId)
    this.#notify(check.serviceId)
    return local.check
  }

  run(id: string): void {
    const local = this.#checks.get(id)
    if (!local?.definition || local.runner || this.#closed) return
    if (isScriptCheck(local.definition) && !this.#mayRun(local)) return
    this.#warnOfTimes(id, local.definition)
    local.runner = this.#runner(local.definition, local)
    local.runner.start()
  }

  isRunning(id: string): boolean {
    return this.#checks.get(id)?.runner !== undefined
  }

  /** Runs the checks of a service now instead of at their next interval. */
  runChecksNow(serviceId: string): void {
    for (const id of this.#byService.get(serviceId) ?? []) this.#checks.get(id)?.runner?.runNow?.()
  }

  /** Stops all of them first, so that an alias among them does not report the removal of the others. */
  async remove(ids: readonly string[]): Promise<void> {
    const gone = ids.flatMap(id => this.#checks.get(id) ?? [])
    for (const local of gone) {
      this.#checks.delete(local.check.checkId)
      this.#unlink(local.check)
      this.#halt(local)
    }
    // Wait for writes in progress, which could otherwise recreate a check.
    await Promise.allSettled(gone.flatMap(local => local.syncing ?? []))
    for (const serviceId of new Set(gone.map(({ check }) => check.serviceId))) this.#notify(serviceId)
  }

  /** Remembers checks as they are now. The returned function puts them back after a write was refused, and runs them again. */
  remember(ids: Iterable<string>): () => void {
    const before = [...new Set(ids)].map(id => [id, this.#checks.get(id)] as const)
    return () => {
      const changed = before.filter(([id, local]) => this.#checks.get(id) !== local)
      for (const [id, local] of changed) {
        const refused = this.#checks.get(id)
        if (refused) {
          this.#checks.delete(id)
          this.#unlink(refused.check)
          this.#halt(refused)
          this.#notify(refused.check.serviceId)
        }
        if (!local) continue
        this.#checks.set(id, {
          ...local,
          runner: undefined,
          deferred: undefined,
          retry: undefined,
          syncing: undefined,
          dirty: false,
          removed: false,
        })
        setOf(this.#byService, local.check.serviceId).add(id)
      }
      for (const [id, local] of changed) {
        if (!local) continue
        this.#notify(local.check.serviceId)
        this.run(id)
        // A change that was waiting to be written when the check was halted.
        this.#syncLater(this.#checks.get(id)!)
      }
    }
  }

  /** Runs a new polled check once. Undefined for other checks, and if there is no result within a second. */
  async firstResult(definition: CheckDefinition, mayRunProgram: boolean): Promise<{ status: CheckStatus; output: string } | undefined> {
    const probe = probeOf(definition)
    if (!probe || (isScriptCheck(definition) && !mayRunProgram)) return undefined
    const stop = new AbortController()
    let timer: Timer | undefined
    const late = new Promise<undefined>(resolve => (timer = this.#options.clock.after(firstResultMs, () => resolve(undefined))))
    const outputMaxSize = this.#maxBytes(definition)
    const run = async () => {
      const { status, output } = await probe({ ...definition, outputMaxSize }, stop.signal)
      return { status, output: this.#output.discard ? '' : output }
    }
    try {
      return await Promise.race([run().catch(() => undefined), late])
    } finally {
      timer?.cancel()
      stop.abort()
    }
  }

  /** Takes a report of a TTL check. Resolves when the catalog has it; without `keepsReports`, one that cannot be written changes nothing but the expiry. */
  async updateTtl(id: string, status: CheckStatus, output: string): Promise<void> {
    const local = this.#checks.get(id)
    if (!local) throw unknownCheck(id)
    if (!(local.runner instanceof Ttl)) throw new MeshError('invalid', `CheckID ${JSON.stringify(id)} does not have associated TTL`)
    const limited = limitOutput(output, this.#maxBytes(local.definition))
    local.runner.renew(limited)
    local.expiresAtMs = this.#options.clock.nowMs() + (local.definition?.ttlMs ?? 0)
    const before = local.check
    const isTurn = before.status !== status
    const changed = this.#set(local, status, limited)
    if (this.#options.keepsReports) {
      if (isTurn) this.#syncLater(local)
      else if (changed) this.#defer(local)
      const written = Promise.all([local.syncing, isTurn ? undefined : this.#options.records.put([this.record(id)])])
      await inTime(this.#options.clock, reportWaitMs, written, () => new Error('late')).catch(() => {})
      return
    }
    const reported = local.check
    try {
      if (isTurn) await this.#sync(local)
      else await this.#options.records.put([this.record(id)])
    } catch (error) {
      if (local.check === reported) this.#set(local, before.status, before.output)
      throw error
    }
    if (!isTurn && changed) this.#defer(local)
  }

  /** The record that keeps a check in the store. */
  record(id: string): { key: string; record: StoredCheck } {
    const { definition, check, expiresAtMs, program } = this.#checks.get(id)!
    const record: StoredCheck = { definition, check, expiresAtMs }
    if (program === 'api') record.proof = this.#options.proofs!.prove(record)
    return { key: keys.localCheck(this.#options.node, id), record }
  }

  /** Services with a check that has been critical for longer than DeregisterCriticalServiceAfter. */
  overdueServices(): string[] {
    const now = this.#options.clock.monotonicMs()
    const overdue = new Set<string>()
    for (const { check, definition, criticalSince } of this.#checks.values()) {
      const after = definition?.deregisterCriticalServiceAfterMs ?? 0
      if (check.serviceId === '' || after <= 0 || criticalSince === undefined) continue
      if (now - criticalSince >= Math.max(after, minDeregisterMs)) overdue.add(check.serviceId)
    }
    return [...overdue]
  }

  async close(): Promise<void> {
    this.#closed = true
    for (const local of this.#checks.values()) this.#halt(local)
    await Promise.allSettled([...this.#checks.values()].flatMap(local => local.syncing ?? []))
  }

  #reportTakeover(before: HealthCheck, { checkId, serviceId }: HealthCheck): void {
    const owner = (id: string) => (id === '' ? 'the node' : `service ${id}`)
    this.#options.logger.warn(
      { check: checkId, from: owner(before.serviceId), to: owner(serviceId) },
      'a check id was registered for another owner; its former owner has lost the check; give each check of this agent its own id',
    )
    this.#notify(before.serviceId)
  }

  /** Stored data may come from anywhere, so a record alone never runs a program. */
  #mayRun({ program }: LocalCheck): boolean {
    return program === 'files' || (program === 'api' && this.#runsApiPrograms)
  }

  #halt(local: LocalCheck): void {
    local.removed = true
    local.runner?.stop()
    local.deferred?.cancel()
    local.retry?.cancel()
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

  #runner(definition: CheckDefinition, local: LocalCheck): CheckRunner {
    const { clock } = this.#options
    const report: Report = (status, output) => this.#report(local, status, output)
    const counted = withThresholds(definition, report)
    const probe = probeOf(definition)
    if (probe) {
      const run = (stop: AbortSignal) =>
        probe({ ...this.#options.reroute(local.check, definition), outputMaxSize: this.#maxBytes(definition) }, stop)
      return new Poll({ clock, intervalMs: definition.intervalMs ?? 0, probe: run, report: counted, eager: !isScriptCheck(definition) })
    }
    if (isAliasCheck(definition)) return new Alias(this.#aliasTarget(definition), report)
    return new Ttl({
      clock,
      ttlMs: definition.ttlMs ?? 0,
      report,
      remainingMs: local.expiresAtMs === undefined ? undefined : Math.max(0, local.expiresAtMs - clock.nowMs()),
      lastOutput: local.check.output,
    })
  }

  #maxBytes(definition: CheckDefinition | undefined): number {
    return Math.min(definition?.outputMaxSize || this.#output.maxBytes, this.#output.maxBytes)
  }

  #report(local: LocalCheck, status: CheckStatus, output: string): void {
    if (local.removed) return
    const before = local.check
    if (!this.#set(local, status, output)) return
    if (before.status !== status) {
      this.#options.logger.info({ check: before.checkId, service: before.serviceId, status }, 'check changed its status')
      this.#syncLater(local)
      return
    }
    // A check begins as critical, so its first failure changes only the output.
    const isFirstReason = status !== 'passing' && !local.wasExplained && lacksReason(before.output) && !lacksReason(output)
    if (!isFirstReason) return this.#defer(local)
    local.wasExplained = true
    this.#syncLater(local)
  }

  #defer(local: LocalCheck): void {
    local.deferred ??= this.#options.clock.after(this.#options.updateIntervalMs, () => this.#syncLater(local))
  }

  #set(local: LocalCheck, status: string, given: string): boolean {
    const output = this.#output.discard ? '' : given
    if (local.check.status === status && local.check.output === output) return false
    local.check = { ...local.check, status, output }
    if (status === 'critical') local.criticalSince ??= this.#options.clock.monotonicMs()
    else local.criticalSince = undefined
    this.#notify(local.check.serviceId)
    return true
  }

  #syncLater(local: LocalCheck): void {
    this.#sync(local).catch((error: unknown) => {
      if (local.removed || this.#closed) return
      this.#options.logger.warn({ check: local.check.checkId, err: messageOf(error) }, 'writing a check to the catalog failed; retrying')
      local.retry = this.#options.clock.after(retryMs, () => this.#syncLater(local))
    })
  }

  /**
   * Writes a check to the catalog. Changes made in the meantime are written afterwards, so that an older state never replaces a newer one.
   */
  #sync(local: LocalCheck): Promise<void> {
    local.dirty = true
    local.deferred?.cancel()
    local.deferred = undefined
    return (local.syncing ??= this.#syncLoop(local))
  }

  async #syncLoop(local: LocalCheck): Promise<void> {
    try {
      while (local.dirty && !local.removed) {
        local.dirty = false
        const { catalog, node, records } = this.#options
        // The record of a TTL check has its last report, which counts after a restart.
        const { ops, written } = records.change(local.definition?.ttlMs ? [this.record(local.check.checkId)] : [])
        await catalog.change({ register: [{ node, skipNodeUpdate: true, check: local.check }], ops })
        written()
      }
    } finally {
      // In the same turn as the last look at `dirty`: a change in between would never be written.
      local.syncing = undefined
    }
  }

  #aliasTarget(definition: CheckDefinition): AliasTarget {
    const { tables, hasService, node } = this.#options
    const serviceId = definition.aliasService ?? ''
    const isOwn = !definition.aliasNode || nameKey(definition.aliasNode) === nameKey(node)
    if (isOwn) {
      return {
        name: serviceId === '' ? `Node ${node}` : `Service ${serviceId} on node ${node}`,
        checks: () => [...this.ofService(''), ...(serviceId === '' ? [] : this.ofService(serviceId))],
        exists: () => serviceId === '' || hasService(serviceId),
        subscribe: onChange => {
          const followers = setOf(this.#followers, serviceId)
          followers.add(onChange)
          return { close: () => followers.delete(onChange) }
        },
      }
    }
    const other = definition.aliasNode!
    return {
      name: serviceId === '' ? `Node ${other}` : `Service ${serviceId} on node ${other}`,
      checks: () => [...tables.checksOfInstance(other, ''), ...(serviceId === '' ? [] : tables.checksOfInstance(other, serviceId))],
      exists: () => (serviceId === '' ? tables.node(other).value : tables.serviceOf(other, serviceId)) !== undefined,
      subscribe: onChange => tables.subscribe(() => [...tables.checksOfNode(other).topics, ...tables.nodeServices(other).topics], onChange),
    }
  }

  #unlink({ checkId, serviceId }: HealthCheck): void {
    const ids = this.#byService.get(serviceId)
    ids?.delete(checkId)
    if (ids?.size === 0) this.#byService.delete(serviceId)
  }

  /** Notifies aliases of a service. A check of the node concerns the aliases of all its services. */
  #notify(serviceId: string): void {
    const followers = serviceId === '' ? [...this.#followers.values()] : [this.#followers.get(serviceId) ?? []]
    for (const listener of followers.flatMap(each => [...each])) listener()
  }
}

interface Added {
  expiresAtMs?: number
  /** Counts only for a check that runs a program. */
  source?: ProgramSource | undefined
}

/**
 * True if a check that is registered again unchanged keeps its timer and counters. A failing one restarts, because its service may have
 * just started.
 */
function runsOn(before: LocalCheck, next: { check: HealthCheck; definition: CheckDefinition } & Pick<LocalCheck, 'program'>): boolean {
  const { check, definition, program } = next
  if (!before.runner || before.check.status === 'critical' || !probeOf(definition) || before.program !== program) return false
  const { status, output } = before.check
  return isDeepStrictEqual({ ...check, status, output }, before.check) && isDeepStrictEqual(definition, before.definition)
}

function setOf<T>(map: Map<string, Set<T>>, key: string): Set<T> {
  const known = map.get(key)
  if (known) return known
  const made = new Set<T>()
  map.set(key, made)
  return made
}

export function unknownCheck(id: string): MeshError {
  return new MeshError('not-found', `Unknown check ID ${JSON.stringify(id)}. Ensure that the check ID is passed, not the check name.`)
}
