/**
 * Transactions of PUT /v1/txn: operations on keys, nodes, services and checks. Each sees the effects of those before it. They are written
 * in one store transaction or not at all, and the errors of all operations are reported together.
 */
import { MeshError } from '../../../lib/errors.ts'
import { compareUtf8 } from '../../../lib/collections/order.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { storeLimits, type Compare, type Op, type Store } from '../store/store.ts'
import { checkedCheck, checkedNode, checkedService } from '../catalog/catalog.ts'
import { commitAt, unchanged, type Proposal } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { locked, noteLock, unlocked, written, type KvDraft } from './kv.ts'
import { notDelayed } from '../catalog/lock-delays.ts'
import { Overlay } from './overlay.ts'
import type { KvRecord, Tables } from '../catalog/tables/tables.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { meshTarget } from '../catalog/tables/instances-table.ts'
import { withVirtualAddress, VirtualIps } from '../catalog/virtual-ips.ts'
import { nodeIdAfter } from '../catalog/node-id.ts'

export interface KvOperation {
  verb: string
  key: string
  /** base64; null when empty. */
  value: string | null
  flags: string
  index: number
  session: string
}

export type Operation =
  | ({ kind: 'kv' } & KvOperation)
  | { kind: 'node'; verb: string; node: Partial<Node> }
  | { kind: 'service'; verb: string; node: string; service: Partial<NodeService> }
  | { kind: 'check'; verb: string; check: Partial<HealthCheck> }

export type Outcome =
  | { kind: 'kv'; record: KvRecord }
  | { kind: 'node'; node: Node }
  | { kind: 'service'; service: NodeService }
  | { kind: 'check'; check: HealthCheck }

export interface OperationError {
  opIndex: number
  what: string
}

export type TransactionResult = { ok: true; outcomes: Outcome[] } | { ok: false; errors: OperationError[] }

/** Creates the outcome once the revision of the write is known. */
type Pending = (revision: number) => Outcome

const quote = (text: string) => JSON.stringify(text)
const fail = (what: string) => new MeshError('conflict', what)

export class Transactions {
  readonly #store: Store
  readonly #tables: Tables
  readonly #datacenter: string

  constructor(options: { store: Store; tables: Tables; datacenter: string }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#datacenter = options.datacenter
  }

  async run(operations: readonly Operation[]): Promise<TransactionResult> {
    const { result, revision } = await commitAt(
      this.#store,
      this.#tables,
      (): Proposal<{ pending: Pending[] } | { errors: OperationError[] }> => {
        const attempt = new Attempt(this.#tables, this.#datacenter)
        const pending: Pending[] = []
        const errors: OperationError[] = []
        for (const [opIndex, operation] of operations.entries()) {
          try {
            // Push one by one: a tree may have more keys than a spread call accepts as arguments.
            for (const each of attempt.apply(operation)) pending.push(each)
          } catch (error) {
            if (!(error instanceof MeshError)) throw error
            errors.push({ opIndex, what: error.message })
          }
        }
        return errors.length > 0 ? { result: { errors } } : { result: { pending }, ...attempt.writes() }
      },
    )
    if ('errors' in result) return { ok: false, errors: result.errors }
    return { ok: true, outcomes: await mapInSlices(result.pending, each => each(revision)) }
  }
}

/** One attempt at a transaction, on the current tables. */
class Attempt {
  readonly #tables: Tables
  readonly #datacenter: string
  readonly #virtualIps: VirtualIps
  readonly #kv: Overlay<KvRecord>
  readonly #nodes: Overlay<Node>
  readonly #services: Overlay<NodeService>
  readonly #checks: Overlay<HealthCheck>
  /** Conditions for the locks that are acquired or checked: the sessions are unchanged, and no lock delay is active. */
  readonly #conditions = new Map<string, Compare>()
  /** Sessions that acquire a lock. */
  readonly #lockers = new Set<string>()
  /** Store prefixes to delete completely. */
  readonly #trees: string[] = []
  readonly #claims: { ops: Op[]; compare: Compare[] } = { ops: [], compare: [] }
  /** Virtual addresses by service: several instances of one service share one. */
  readonly #addresses = new Map<string, string>()

  constructor(tables: Tables, datacenter: string) {
    this.#tables = tables
    this.#datacenter = datacenter
    this.#virtualIps = new VirtualIps(tables)
    const next = tables.revision + 1
    this.#kv = new Overlay(next)
    this.#nodes = new Overlay(next)
    this.#services = new Overlay(next)
    this.#checks = new Overlay(next)
  }

  apply(operation: Operation): Pending[] {
    switch (operation.kind) {
      case 'kv':
        return this.#applyKv(operation)
      case 'node':
        return this.#applyNode(operation.verb, operation.node)
      case 'service':
        return this.#applyService(operation.verb, operation.node, operation.service)
      case 'check':
        return this.#applyCheck(operation.verb, operation.check)
    }
  }

  /** The operations to write, and the conditions that the data read is unchanged. */
  writes(): { ops: Op[]; compare: Compare[] } {
    const overlays = [this.#kv, this.#nodes, this.#services, this.#checks]
    const puts = overlays.flatMap(overlay => overlay.puts())
    // Delete a prefix in one operation if nothing below it is written.
    const trees = this.#trees.filter(tree => !puts.some(key => key.startsWith(tree)))
    const covered = (key: string) => trees.some(tree => key.startsWith(tree))
    for (const tree of this.#trees) {
      if (tree.startsWith(keys.kv('')) && !covered(tree))
        this.#deleteEach(tree.slice(keys.kv('').length), key => covered(key) || puts.includes(key))
    }
    const parts = overlays.map(overlay => overlay.writes(covered))
    return {
      ops: [
        ...trees.map((prefix): Op => ({ op: 'delete-prefix', prefix })),
        ...parts.flatMap(part => part.ops),
        ...this.#claims.ops,
        ...Array.from(this.#lockers, noteLock),
      ],
      compare: [...parts.flatMap(part => part.compare), ...this.#conditions.values(), ...this.#claims.compare],
    }
  }

  /**
   * Deletes a tree key by key. This is needed if the transaction also writes into the tree, because the store refuses a put under a deleted
   * prefix.
   */
  #deleteEach(prefix: string, isHandled: (key: string) => boolean): void {
    let count = 0
    for (const record of this.#tables.kvList(prefix).value) {
      const key = keys.kv(record.key)
      if (isHandled(key)) continue
      if (++count > storeLimits.maxOps) {
        const text = `a transaction cannot write under ${quote(prefix)} and delete more than ${storeLimits.maxOps} keys there`
        throw new MeshError('too-large', `${text}; delete the tree in a separate transaction`)
      }
      this.#kv.delete(key)
    }
  }

  #applyKv(operation: KvOperation): Pending[] {
    const { verb, key, index, session } = operation
    const current = this.#kv.read(keys.kv(key), () => this.#tables.kv(key).value)
    const write = (draft: KvDraft): Pending[] => {
      const stamp = this.#kv.put(keys.kv(key), { ...draft, key, createIndex: 0, modifyIndex: 0 })
      return [revision => ({ kind: 'kv', record: { ...stamp(revision), value: null } })]
    }
    const show = (record: KvRecord): Pending => {
      const stamp = this.#kv.stamp(keys.kv(record.key), record)
      return revision => ({ kind: 'kv', record: stamp(revision) })
    }
    switch (verb) {
      case 'set':
        return write(written(current, operation))
      case 'cas':
        if (index !== (current?.modifyIndex ?? 0)) throw fail(`failed to set key ${quote(key)}, index is stale`)
        return write(written(current, operation))
      case 'lock':
      case 'unlock':
        return write(this.#lock(operation, current))
      case 'delete':
        this.#kv.delete(keys.kv(key))
        return []
      case 'delete-cas':
        if (current && index !== current.modifyIndex) throw fail(`failed to delete key ${quote(key)}, index is stale`)
        this.#kv.delete(keys.kv(key))
        return []
      case 'delete-tree':
        this.#kv.hide(keys.kv(key))
        this.#trees.push(keys.kv(key))
        return []
      case 'get':
        if (!current) throw fail(`key ${quote(key)} doesn't exist`)
        return [show(current)]
      case 'get-or-empty':
        if (current) return [show(current)]
        return [() => ({ kind: 'kv', record: { key, value: null, flags: '0', lockIndex: 0, createIndex: 0, modifyIndex: 0 } })]
      case 'get-tree':
        return this.#kv.isUntouched ? this.#under(key).map(record => () => ({ kind: 'kv', record })) : this.#under(key).map(show)
      case 'check-session':
        if (!current) throw fail(`failed to check session, key ${quote(key)} doesn't exist`)
        this.#checkHolder(current, session)
        return [show({ ...current, value: null })]
      case 'check-index':
        if (!current) throw fail(`failed to check index, key ${quote(key)} doesn't exist`)
        if (current.modifyIndex !== index) {
          throw fail(`failed index check for key ${quote(key)}, current modify index ${current.modifyIndex} != ${index}`)
        }
        return [show({ ...current, value: null })]
      case 'check-not-exists':
        if (current) throw fail(`key ${quote(key)} exists`)
        return []
      default:
        throw fail(`unknown KV verb ${quote(verb)}`)
    }
  }

  /**
   * Implements `check-session`. The keys of an ended session may be released in several transactions; meanwhile the session counts as
   * holding none of them.
   */
  #checkHolder({ key, session: id }: KvRecord, expected: string): void {
    const holder = id ? this.#tables.session(id).value : undefined
    if ((holder?.id ?? '') !== expected) {
      throw fail(`failed session check for key ${quote(key)}, current session ${quote(holder?.id ?? '')} != ${quote(expected)}`)
    }
    if (holder) this.#conditions.set(holder.id, unchanged(keys.session(holder.id), holder))
  }

  #lock(operation: KvOperation, current: KvRecord | undefined): KvDraft {
    const { verb, key, session: id } = operation
    if (verb === 'lock') {
      if (this.#tables.isLockDelayed(key)) throw fail(`failed to lock key ${quote(key)} due to lock delay`)
      this.#conditions.set(`delay of ${key}`, notDelayed(key))
    }
    if (id === '') throw fail('missing session')
    if (verb === 'unlock') {
      // The session need not exist: one that has ended simply holds no lock.
      const draft = unlocked(current, operation, id)
      if (draft) return draft
      throw fail(`failed to unlock key ${quote(key)}, lock isn't held, or is held by another session`)
    }
    const session = this.#tables.session(id).value
    if (!session) throw fail(`invalid session ${quote(id)}`)
    this.#conditions.set(session.id, unchanged(keys.session(session.id), session))
    const draft = locked(current, operation, session.id)
    if (current?.session !== session.id) this.#lockers.add(session.id)
    if (draft) return draft
    throw fail(`failed to lock key ${quote(key)}, lock is already held`)
  }

  /** The current records below a prefix, in key order. */
  #under(prefix: string): KvRecord[] {
    if (this.#kv.isUntouched) return this.#tables.kvList(prefix).value
    const stored = this.#tables.kvList(prefix).value.filter(record => !this.#kv.touched(keys.kv(record.key)))
    return [...stored, ...this.#kv.values().filter(record => record.key.startsWith(prefix))].sort((a, b) => compareUtf8(a.key, b.key))
  }

  #applyNode(verb: string, given: Partial<Node>): Pending[] {
    const name = given.node ?? ''
    const key = keys.node(name)
    const current = this.#nodes.read(key, () => this.#tables.node(name).value)
    const done = (node: Node): Pending[] => {
      const stamp = this.#nodes.stamp(key, node)
      return [revision => ({ kind: 'node', node: stamp(revision) })]
    }
    const stale = () => fail(`failed to ${verb === 'cas' ? 'set' : 'delete'} node ${quote(name)}, index is stale`)
    switch (verb) {
      case 'get':
        if (!current) throw fail(`node ${quote(name)} doesn't exist`)
        return done(current)
      case 'set':
      case 'cas': {
        if (verb === 'cas' && (given.modifyIndex ?? 0) !== (current?.modifyIndex ?? 0)) throw stale()
        const node = checkedNode({ ...given, id: current ? nodeIdAfter(this.#tables, name, given.id) : given.id }, this.#datacenter)
        this.#nodes.put(key, node)
        return done(node)
      }
      case 'delete':
      case 'delete-cas':
        if (!current) return []
        if (verb === 'delete-cas' && given.modifyIndex !== current.modifyIndex) throw stale()
        this.#nodes.delete(key)
        this.#deleteNodesOwn(name)
        return []
      default:
        throw fail(`unknown Node verb ${quote(verb)}`)
    }
  }

  #applyService(verb: string, node: string, given: Partial<NodeService>): Pending[] {
    const id = given.id || given.service || ''
    const key = keys.service(node, id)
    const current = this.#services.read(key, () => this.#tables.serviceOf(node, id))
    const done = (service: NodeService): Pending[] => {
      const stamp = this.#services.stamp(key, service)
      return [revision => ({ kind: 'service', service: stamp(revision) })]
    }
    const stale = () => fail(`failed to ${verb === 'cas' ? 'set' : 'delete'} service ${quote(id)} on node ${quote(node)}, index is stale`)
    switch (verb) {
      case 'get':
        if (!current) throw fail(`service ${quote(id)} on node ${quote(node)} doesn't exist`)
        return done(current)
      case 'set':
      case 'cas': {
        if (verb === 'cas' && (given.modifyIndex ?? 0) !== (current?.modifyIndex ?? 0)) throw stale()
        if (!this.#hasNode(node)) throw fail('Missing node registration')
        const service = this.#withVirtualIp(checkedService(given))
        this.#services.put(key, service)
        return done(service)
      }
      case 'delete':
      case 'delete-cas':
        if (!current) return []
        if (verb === 'delete-cas' && given.modifyIndex !== current.modifyIndex) throw stale()
        this.#services.delete(key)
        for (const { checkId } of this.#tables.checksOfInstance(node, id)) {
          // The transaction may have moved the check to another service.
          if (!this.#checks.touched(keys.check(node, checkId))) this.#checks.delete(keys.check(node, checkId))
        }
        this.#checks.deleteWhere((at, check) => check.serviceId === id && at.startsWith(keys.check(node, '')))
        return []
      default:
        throw fail(`unknown Service verb ${quote(verb)}`)
    }
  }

  #applyCheck(verb: string, given: Partial<HealthCheck>): Pending[] {
    const node = given.node ?? ''
    const id = given.checkId || given.name || ''
    const key = keys.check(node, id)
    const current = this.#checks.read(key, () => this.#tables.checkOf(node, id))
    const done = (check: HealthCheck): Pending[] => {
      const stamp = this.#checks.stamp(key, check)
      return [revision => ({ kind: 'check', check: stamp(revision) })]
    }
    const stale = () => fail(`failed to ${verb === 'cas' ? 'set' : 'delete'} check ${quote(id)} on node ${quote(node)}, index is stale`)
    switch (verb) {
      case 'get':
        if (!current) throw fail(`check ${quote(id)} on node ${quote(node)} doesn't exist`)
        return done(current)
      case 'set':
      case 'cas': {
        if (verb === 'cas' && (given.modifyIndex ?? 0) !== (current?.modifyIndex ?? 0)) throw stale()
        const check = this.#withService(checkedCheck(given, node), node)
        this.#checks.put(key, check)
        return done(check)
      }
      case 'delete':
      case 'delete-cas':
        if (!current) return []
        if (verb === 'delete-cas' && given.modifyIndex !== current.modifyIndex) throw stale()
        this.#checks.delete(key)
        return []
      default:
        throw fail(`unknown Check verb ${quote(verb)}`)
    }
  }

  #hasNode(name: string): boolean {
    return this.#nodes.read(keys.node(name), () => this.#tables.node(name).value) !== undefined
  }

  /** Deletes the services and checks of a node, including those added by this transaction. */
  #deleteNodesOwn(node: string): void {
    for (const { id } of this.#tables.nodeServices(node).value?.services ?? []) this.#services.delete(keys.service(node, id))
    for (const { checkId } of this.#tables.checksOfNode(node).value) this.#checks.delete(keys.check(node, checkId))
    const [services, checks] = [keys.service(node, ''), keys.check(node, '')]
    this.#services.deleteWhere(at => at.startsWith(services))
    this.#checks.deleteWhere(at => at.startsWith(checks))
    this.#trees.push(services, checks)
  }

  #withVirtualIp(service: NodeService): NodeService {
    const target = meshTarget(service)
    if (target === undefined) return service
    let address = this.#addresses.get(nameKey(target))
    if (address === undefined) {
      const claim = this.#virtualIps.claim('', target)
      this.#claims.ops.push(...claim.ops)
      this.#claims.compare.push(...claim.compare)
      this.#addresses.set(nameKey(target), (address = claim.address))
    }
    return withVirtualAddress(service, address)
  }

  /** Adds the name and tags of a check's service. */
  #withService(check: HealthCheck, node: string): HealthCheck {
    if (!this.#hasNode(node)) throw fail('Missing node registration')
    if (check.serviceId === '') return check
    const service = this.#services.read(keys.service(node, check.serviceId), () => this.#tables.serviceOf(node, check.serviceId))
    if (!service) throw fail('Missing service registration')
    return { ...check, serviceName: service.service, serviceTags: service.tags }
  }
}
