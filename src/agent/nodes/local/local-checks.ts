/** The checks that this agent runs (checks/check-set.ts): their registration, their stored records and their sync to the catalog. */
import { isDeepStrictEqual } from 'node:util'
import { inTime } from '../../../lib/time/abort.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Timer } from '../../../lib/clock.ts'
import { type CheckDefinition, type CheckStatus, type HealthCheck, withState } from '../../../mesh/catalog/check.ts'
import { isAliasCheck, isScriptCheck } from '../../../mesh/catalog/registration.ts'
import { aliasOutcome, type AliasTarget } from '../../../checks/alias.ts'
import { CheckSet, type CheckEntry, type CheckSetOptions } from '../../../checks/check-set.ts'
import { probeOf } from '../../../checks/probes.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { LocalRecords, StoredCheck } from './local-records.ts'
import type { ScriptProofs } from './script-proofs.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { compareText } from '../../../lib/collections/order.ts'

const retryMs = 5000
/** With `keepsReports`, a TTL update is acknowledged when the catalog has it, or at the latest after this time. */
const reportWaitMs = 2000

const idleOutput =
  'This check does not run: it came from a backup or other data, or enable_script_checks is off. Register it again, or define it in a configuration file.'

interface LocalCheck extends CheckEntry {
  retry?: Timer
  dirty: boolean
  syncing?: Promise<void>
  /** Why this check may run a program: a configuration file defines it, or this agent accepted it through the API. */
  program: ProgramSource | undefined
}

export type ProgramSource = 'files' | 'api'

export interface LocalChecksOptions extends CheckSetOptions {
  records: LocalRecords
  tables: Tables
  catalog: Pick<Catalog, 'change'>
  node: string
  /** Tolerate outages of the store: a TTL update takes effect at once, and is written when the store is available again. */
  keepsReports?: boolean
  /** Signs the script checks from the API. Without it, the API cannot register any. */
  proofs?: ScriptProofs | undefined
}

export class LocalChecks extends CheckSet<LocalCheck> {
  readonly #options: LocalChecksOptions
  #runsApiPrograms = false
  #closed = false

  constructor(options: LocalChecksOptions) {
    super(options)
    this.#options = options
  }

  /** Applies `enable_script_checks`: starts or stops the script checks that were registered through the API. */
  set runsApiPrograms(enabled: boolean) {
    this.#runsApiPrograms = enabled
    for (const [id, local] of this.entries) {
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

  /** Warns of script checks that may not run here. A passing one gets the status `warning`, because `critical` would stop its calls. */
  warnOfIdlePrograms(): void {
    const idle = [...this.entries].filter(([, local]) => isScriptCheck(local.definition ?? {}) && !this.#mayRun(local))
    for (const [, local] of idle)
      if (this.setOutcome(local, local.check.status === 'critical' ? 'critical' : 'warning', idleOutput)) this.publish(local)
    if (idle.length === 0) return
    this.#options.logger.warn(
      { checks: idle.map(([id]) => id) },
      'these checks run a program and do not run here: they came from a backup or other data, or enable_script_checks is off; register them again, or define them in a configuration file',
    )
  }

  /** Returns all checks, sorted by id. */
  all(): Map<string, HealthCheck> {
    return new Map([...this.entries].map(([id, { check }]): [string, HealthCheck] => [id, check]).sort((a, b) => compareText(a[0], b[0])))
  }

  /** Adds a check without running it. A known check of the same service keeps its state, and an unchanged one keeps running. */
  add(check: HealthCheck, definition: CheckDefinition | undefined, { expiresAtMs, source }: Added = {}): HealthCheck {
    const program = definition && isScriptCheck(definition) ? source : undefined
    const before = this.entries.get(check.checkId)
    if (before && definition && runsOn(before, { check, definition, program })) return before.check
    if (before) this.delete(before)
    const kept = before?.check.serviceId === check.serviceId ? before : undefined
    if (before && !kept) this.#reportTakeover(before.check, check)
    const local: LocalCheck = {
      check: withState(check, kept?.check ?? check),
      definition,
      expiresAtMs,
      dirty: false,
      removed: false,
      program,
    }
    if (definition && isAliasCheck(definition)) local.check = withState(check, aliasOutcome(this.aliasTarget(definition)))
    if (local.check.status === 'critical') local.criticalSince = kept?.criticalSince ?? this.#options.clock.monotonicMs()
    this.insert(local)
    this.notifyAliases(check.serviceId)
    return local.check
  }

  override run(id: string): void {
    const local = this.entries.get(id)
    if (local && !this.#closed && (!isScriptCheck(local.definition ?? {}) || this.#mayRun(local))) super.run(id)
  }

  /** Removes checks. Stops all of them first, so that an alias among them does not report the removal of the others. */
  async remove(ids: readonly string[]): Promise<void> {
    const gone = ids.flatMap(id => this.entries.get(id) ?? [])
    for (const local of gone) this.delete(local)
    // Wait for writes in progress, which could otherwise recreate a check.
    await Promise.allSettled(gone.flatMap(local => local.syncing ?? []))
    for (const serviceId of new Set(gone.map(({ check }) => check.serviceId))) this.notifyAliases(serviceId)
  }

  /** Saves the current state of these checks. After a refused write, call the returned function to restore and restart them. */
  remember(ids: Iterable<string>): () => void {
    const before = [...new Set(ids)].map(id => [id, this.entries.get(id)] as const)
    return () => {
      const changed = before.filter(([id, local]) => this.entries.get(id) !== local)
      for (const [id, local] of changed) {
        const refused = this.entries.get(id)
        if (refused) {
          this.delete(refused)
          this.notifyAliases(refused.check.serviceId)
        }
        if (local) this.insert({ ...local, runner: undefined, retry: undefined, syncing: undefined, dirty: false, removed: false })
      }
      for (const [id, local] of changed) {
        if (!local) continue
        this.notifyAliases(local.check.serviceId)
        this.run(id)
        // Publish any change that was still waiting to be written when the check was stopped.
        this.publish(this.entries.get(id)!)
      }
    }
  }

  /**
   * Applies an update of a TTL check, and resolves when the catalog has it. Without `keepsReports`, an update that cannot be written
   * changes nothing but the expiry.
   */
  async updateTtl(id: string, status: CheckStatus, output: string): Promise<void> {
    const local = this.entries.get(id)
    if (!local) throw unknownCheck(id)
    const limited = this.renewTtl(local, output)
    const before = local.check
    const isTurn = before.status !== status
    const changed = this.setOutcome(local, status, limited)
    if (this.#options.keepsReports) {
      if (isTurn) this.publish(local)
      else if (changed) this.defer(local)
      const written = Promise.all([local.syncing, isTurn ? undefined : this.#options.records.put([this.record(id)])])
      await inTime(this.#options.clock, reportWaitMs, written, () => new Error('late')).catch(() => {})
      return
    }
    const reported = local.check
    try {
      if (isTurn) await this.#sync(local)
      else await this.#options.records.put([this.record(id)])
    } catch (error) {
      if (local.check === reported) this.setOutcome(local, before.status, before.output)
      throw error
    }
    if (!isTurn && changed) this.defer(local)
  }

  /** Returns the stored record of a check, with its key. */
  record(id: string): { key: string; record: StoredCheck } {
    const { definition, check, expiresAtMs, program } = this.entries.get(id)!
    const record: StoredCheck = { definition, check, expiresAtMs }
    if (program === 'api') record.proof = this.#options.proofs!.prove(record)
    return { key: keys.localCheck(this.#options.node, id), record }
  }

  async close(): Promise<void> {
    this.#closed = true
    for (const local of this.entries.values()) this.stop(local)
    await Promise.allSettled([...this.entries.values()].flatMap(local => local.syncing ?? []))
  }

  #reportTakeover(before: HealthCheck, { checkId, serviceId }: HealthCheck): void {
    const owner = (id: string) => (id === '' ? 'the node' : `service ${id}`)
    this.#options.logger.warn(
      { check: checkId, from: owner(before.serviceId), to: owner(serviceId) },
      'a check id was registered for another owner; its former owner has lost the check; give each check of this agent its own id',
    )
    this.notifyAliases(before.serviceId)
  }

  /** Whether a script check may run. Stored data may come from anywhere, so a stored record alone is not enough. */
  #mayRun({ program }: LocalCheck): boolean {
    return program === 'files' || (program === 'api' && this.#runsApiPrograms)
  }

  protected override stop(local: LocalCheck): void {
    super.stop(local)
    local.retry?.cancel()
  }

  protected publish(local: LocalCheck): void {
    this.#sync(local).catch((error: unknown) => {
      if (local.removed || this.#closed) return
      this.#options.logger.warn({ check: local.check.checkId, err: messageOf(error) }, 'writing a check to the catalog failed; retrying')
      local.retry = this.#options.clock.after(retryMs, () => this.publish(local))
    })
  }

  /**
   * Writes a check to the catalog. Changes made in the meantime are written afterwards, so that an older state never replaces a newer one.
   */
  #sync(local: LocalCheck): Promise<void> {
    local.dirty = true
    this.cancelDeferred(local)
    return (local.syncing ??= this.#syncLoop(local))
  }

  async #syncLoop(local: LocalCheck): Promise<void> {
    try {
      while (local.dirty && !local.removed) {
        local.dirty = false
        const { catalog, node, records } = this.#options
        // Also write the record of a TTL check: its last update still applies after a restart.
        const { ops, written } = records.change(local.definition?.ttlMs ? [this.record(local.check.checkId)] : [])
        await catalog.change({ register: [{ node, skipNodeUpdate: true, check: local.check }], ops })
        written()
      }
    } finally {
      // Reset in the same turn as the last read of `dirty`, or a change in between would never be written.
      local.syncing = undefined
    }
  }

  protected override aliasTarget(definition: CheckDefinition): AliasTarget {
    const { tables, node } = this.#options
    const serviceId = definition.aliasService ?? ''
    const isOwn = !definition.aliasNode || nameKey(definition.aliasNode) === nameKey(node)
    const other = isOwn ? node : definition.aliasNode!
    const name = serviceId === '' ? `Node ${other}` : `Service ${serviceId} on node ${other}`
    if (isOwn) return { ...super.aliasTarget(definition), name }
    return {
      name,
      checks: () => [...tables.checksOfInstance(other, ''), ...(serviceId === '' ? [] : tables.checksOfInstance(other, serviceId))],
      exists: () => (serviceId === '' ? tables.node(other).value : tables.serviceOf(other, serviceId)) !== undefined,
      subscribe: onChange => tables.subscribe(() => [...tables.checksOfNode(other).topics, ...tables.nodeServices(other).topics], onChange),
    }
  }
}

interface Added {
  expiresAtMs?: number
  /** Where the check was registered. Used only for script checks. */
  source?: ProgramSource | undefined
}

/**
 * True if a check that is registered again unchanged keeps its timer and counters. A failing one restarts, because its service may have
 * just started.
 */
function runsOn(before: LocalCheck, next: { check: HealthCheck; definition: CheckDefinition } & Pick<LocalCheck, 'program'>): boolean {
  const { check, definition, program } = next
  if (!before.runner || before.check.status === 'critical' || !probeOf(definition) || before.program !== program) return false
  return isDeepStrictEqual(withState(check, before.check), before.check) && isDeepStrictEqual(definition, before.definition)
}

export function unknownCheck(id: string): MeshError {
  return new MeshError('not-found', `Unknown check ID ${JSON.stringify(id)}. Ensure that the check ID is passed, not the check name.`)
}
