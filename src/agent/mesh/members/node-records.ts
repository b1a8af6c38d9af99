/**
 * Writes the reports of client agents to the catalog. A report (`NodeSet`) has all services and checks of a node. Only the difference to
 * the catalog is written, by one writer at a time for each node. The liveness of a node is written here, too, so that a late report cannot
 * bring back a node that has left. Another server may write the same node concurrently, so each write is conditional on the member's
 * record, and is recomputed if that has changed.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Clock } from '../../../lib/clock.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { absenceLimitMs } from '../../../lib/time/validity.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { NodeSet, NodeSetReply } from '../../../wire/cluster/node-link.ts'
import { actingAs, currentActor } from '../../lib/actor.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { Catalog, RegisterRequest } from '../../state/catalog/catalog.ts'
import { isSameRecord, unchanged } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { livenessCheck, livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Compare, Op, Store } from '../../state/store/store.ts'
import { partsOf } from './change-parts.ts'
import type { JoinedNode } from './joined-node.ts'
import { MemberUpdates } from './member-updates.ts'
import { checkName, nameProblem } from './node-names.ts'
import { removalOps } from './returning-nodes.ts'
import { putMember, type Member, type MemberState, type MemberTable } from './members.ts'
import { SetDifference, type NodeChange } from './set-difference.ts'

export interface NodeRecordsOptions {
  store: Store
  tables: Tables
  members: MemberTable
  catalog: Pick<Catalog, 'change' | 'isRegistered'>
  resolver: Resolver
  /** The id of this server, if others share the store. */
  server?: string | undefined
  clock: Clock
}

/** Attempts per write. Conflicts occur while a node moves to another server, because its former server may still write. */
const maxConflicts = 10
/** How long changes of members wait for those of other nodes if several servers share the store. */
const gatherMs = 200
const keptAbsent = 1000

/** Thrown when another server has changed the member since it was read. */
class Outdated extends Error {}

type Position = Pick<NodeSet, 'epoch' | 'sequence'>

export class NodeRecords {
  readonly #options: NodeRecordsOptions
  readonly #difference: SetDifference
  /** One lock per node. */
  readonly #locks = new KeyedMutex()
  /**
   * The epoch and sequence number of each node's newest report. They are written to the store only with a change, so that unchanged reports
   * cause no writes.
   */
  readonly #newest = new Map<string, Position>()
  readonly #updates: MemberUpdates

  constructor(options: NodeRecordsOptions) {
    this.#options = options
    this.#difference = new SetDifference(options)
    this.#updates = new MemberUpdates({ ...options, gatherMs: options.server === undefined ? 0 : gatherMs })
  }

  /** Makes the catalog's records of a node equal to its reported set. Throws if the set is refused as a whole. */
  apply(set: NodeSet, from: JoinedNode): Promise<NodeSetReply> {
    return this.#judge(from.id, async member => {
      if (!member) throw new MeshError('permission-denied', 'this node was removed from the cluster; its agent has to join again')
      if (member.state === 'left') throw new MeshError('conflict', 'this node has left the cluster; its agent has to connect again')
      const newest = this.#newestOf(member)
      refuseOlder(set, newest)
      const node = describe(set, from)
      checkName(node.node)
      const { tables } = this.#options
      // A stored node may lack its id. Such a node still belongs to this member.
      const isErased =
        member.name === node.node && tables.node(node.node).value?.id === '' && tables.checkOf(node.node, livenessId) !== undefined
      const reserved = boundProblem(member, node.node) ?? (isErased ? undefined : nameProblem(tables, node.node, from.id))
      if (reserved !== undefined) throw new MeshError('conflict', reserved)
      const { refused, denied, ...change } = this.#difference.of(set, node)
      change.deregister.push(...this.#formerNames(from.id, node.node))
      const isSame = change.register.length === 0 && change.deregister.length === 0 && member.name === node.node
      // After a gap in the sequence, an older set with other contents may still be in flight through another server. Store this position,
      // so that the older set is refused.
      const isNext = set.epoch === newest.epoch && set.sequence <= newest.sequence + 1
      const { epoch, sequence } = set
      const accessorIds = this.#accessorsIn(set)
      if (!isSame || !isNext || String(accessorIds) !== String(member.accessorIds) || member.state !== 'alive' || !this.#isHere(member)) {
        const next = {
          ...this.#inState(member, 'alive'),
          ...this.#connectionOf(member, from),
          name: node.node,
          address: node.address ?? '',
        }
        await this.#write(member, { ...next, accessorIds, epoch, sequence }, change)
        this.#difference.written(change)
      }
      this.#newest.set(from.id, { epoch, sequence })
      return { refused, denied, index: this.#options.tables.revision }
    })
  }

  #accessorsIn({ services, checkTokens = [] }: NodeSet): string[] | undefined {
    const { resolver } = this.#options
    const secrets = new Set(resolver.mode === 'off' ? [] : [...services, ...checkTokens].flatMap(each => each.token || []))
    const found = Array.from(secrets, each => resolver.resolve(each)).flatMap(each => (each instanceof MeshError ? [] : each.accessorId))
    return found.length > 0 ? found.sort() : undefined
  }

  /**
   * Records that a node is connected, or lost. Writes nothing if the state is unchanged, or if `isDue` rejects the current record. `from`
   * is the node's connection to this server.
   */
  setState(
    id: string,
    state: 'alive' | 'failed',
    { from, isDue = () => true }: { from?: JoinedNode | undefined; isDue?: (member: Member) => boolean } = {},
  ): Promise<void> {
    return this.#judge(id, async member => {
      if (!member || (member.state === 'left' && state === 'failed') || !isDue(member)) return
      const check = livenessCheck(state === 'alive')
      const register = this.#ownNodes(member)
        .filter(({ node }) => this.#options.tables.checkOf(node, livenessId)?.status !== check.status)
        .map(each => ({ ...each, skipNodeUpdate: true, check }))
      if (register.length === 0 && member.state === state) return
      await this.#write(
        member,
        { ...this.#inState(member, state), ...(from && this.#connectionOf(member, from)) },
        { register, deregister: [] },
      )
    })
  }

  /**
   * Records that a node is connected to this server, not to another one. `refused` is the id of an agent process at the other server that
   * uses a copy of the node's certificate.
   */
  claim(from: JoinedNode, refused?: string): Promise<void> {
    return this.#judge(from.id, async member => {
      if (!member || member.state !== 'alive' || this.#isHere(member)) return
      const next = { ...member, ...this.#connectionOf(member, from), ...(refused !== undefined && { refusedProcess: refused }) }
      await this.#write(member, next, { register: [], deregister: [] })
    })
  }

  /** Removes a node from the catalog with all that runs on it. It stays a member, and may connect again. */
  leave(id: string): Promise<void> {
    return this.#judge(id, async member => {
      if (!member) return
      const deregister = this.#ownNodes(member)
      const leftSidecars = deregister.flatMap(({ node }) => this.#runningSidecars(node))
      const next = { ...this.#inState(member, 'left'), ...(leftSidecars.length > 0 && { leftSidecars }) }
      await this.#write(member, next, { register: [], deregister })
    })
  }

  /**
   * Returns the services whose sidecars run on a node, by each sidecar's own checks. Alias checks are ignored, because they describe the
   * app.
   */
  #runningSidecars(node: string): string[] {
    const { tables } = this.#options
    const isDown = (id: string) => tables.checksOfInstance(node, id).some(({ type, status }) => type !== 'alias' && status === 'critical')
    const sidecars = (tables.nodeServices(node).value?.services ?? []).filter(({ id, kind }) => kind === 'connect-proxy' && !isDown(id))
    return [...new Set(sidecars.map(({ proxy }) => proxy.destinationServiceName ?? ''))]
  }

  /**
   * Removes a node from the catalog and from the members. Its agent has to join again, even after this cluster is restored from a later
   * backup. With `mayReturn`, its key is enough to rejoin.
   */
  forget(id: string, mayReturn = false): Promise<void> {
    return this.#judge(id, async member => {
      const { store, members, catalog, clock } = this.#options
      this.#newest.delete(id)
      const deletion: Op = { op: 'delete', key: keys.member(id) }
      if (!member) {
        if (members.absent(id) && !mayReturn) await catalog.change({ ops: [deletion, ...(await removalOps(store, id, clock.nowMs()))] })
        return
      }
      const changedAt = Math.max(member.changedAt, clock.nowMs())
      const ops =
        mayReturn && !member.isForcedOut && !member.isServer
          ? putMember({ ...member, state: 'left', changedAt, isAbsent: true })
          : [deletion, ...(await removalOps(store, id, clock.nowMs()))]
      await catalog.change({ deregister: this.#ownNodes(member), ops, compare: this.#conditions(member) })
      await this.#dropLongAbsent()
    })
  }

  /**
   * Deletes the records of long-absent members, but only beyond `keptAbsent`, so that a clock which is ahead deletes none in an ordinary
   * cluster.
   */
  async #dropLongAbsent(): Promise<void> {
    const { store, members, clock } = this.#options
    const absent = members.absentNodes()
    const over = absent
      .slice(0, -keptAbsent)
      .filter(each => each.changedAt + absenceLimitMs < clock.nowMs())
      .slice(0, 50)
    if (over.length === 0) return
    const compare = over.map(each => unchanged(keys.member(each.id), each))
    await store.txn({ compare, ops: over.map(each => ({ op: 'delete', key: keys.member(each.id) })) })
  }

  epochOf(id: string): number {
    const member = this.#options.members.get(id)
    return member ? this.#newestOf(member).epoch : 0
  }

  /** Changes fields of a member that the catalog does not show. */
  amend(id: string, fields: Pick<Member, 'roots' | 'isForcedOut'>): Promise<void> {
    return this.#judge(id, async member => {
      const next = member && { ...member, ...fields }
      if (next && !isSameRecord(member, next)) await this.#write(member, next, { register: [], deregister: [] })
    })
  }

  /** Runs `work` under the member's lock, and again after each conflict with another server. */
  #judge<T>(id: string, work: (member: Member | undefined) => Promise<T>): Promise<T> {
    return this.#locks.run(id, async () => {
      for (let tried = 0; tried < maxConflicts; tried += 1) {
        try {
          return await work(this.#options.members.get(id))
        } catch (error) {
          if (!(error instanceof Outdated)) throw error
        }
      }
      throw new MeshError('conflict', 'other servers write the records of this node at the same time; try again')
    })
  }

  async #write(member: Member, next: Member, change: NodeChange): Promise<void> {
    const operation = auditedOperation(member, next)
    // An audited change gets its own transaction, because the audit log attributes a whole transaction to one actor.
    if (operation) return actingAs(currentActor() ?? { operation, name: `node ${next.name}` }, () => this.#writeParts(member, next, change))
    if (change.register.length > 0 || change.deregister.length > 0) return this.#writeParts(member, next, change)
    if (!(await this.#updates.put(next, member))) throw new Outdated()
  }

  async #writeParts(member: Member, next: Member, change: NodeChange): Promise<void> {
    const { members, catalog } = this.#options
    let current = member
    for (const part of partsOf(change)) {
      await catalog.change({ ...part, ops: putMember(next, current), compare: this.#conditions(current) })
      const written = members.get(next.id)
      if (!written || !isSameRecord(written, next)) throw new Outdated()
      current = written
    }
  }

  /** Returns the conditions that the member, and the catalog node with its name, are unchanged. */
  #conditions(member: Member): () => Compare[] {
    const { members, tables } = this.#options
    const node = tables.node(member.name).value
    return () => {
      const isPresent = members.get(member.id)?.modifyIndex === member.modifyIndex && tables.node(member.name).value?.id === node?.id
      if (!isPresent) throw new Outdated()
      return [unchanged(keys.member(member.id), member), unchanged(keys.node(member.name), tables.node(member.name).value)]
    }
  }

  #isHere({ server }: Member): boolean {
    return this.#options.server === undefined || server === this.#options.server
  }

  /** Returns the fields of a member's record that describe its connection to this server. */
  #connectionOf({ process, refusedProcess }: Member, from: JoinedNode): Pick<Member, 'server' | 'process' | 'refusedProcess'> {
    const { server } = this.#options
    if (server === undefined) return {}
    return { server, process: from.process ?? process, refusedProcess: refusedProcess === from.process ? undefined : refusedProcess }
  }

  #inState(member: Member, state: MemberState): Member {
    if (member.state === state) return member
    const { leftSidecars: _, isForcedOut: _forced, ...rest } = member
    return { ...rest, state, changedAt: this.#options.clock.nowMs() }
  }

  #newestOf(member: Member): Position {
    const seen = this.#newest.get(member.id)
    return seen && isOlder(member, seen) ? seen : member
  }

  /** The member's node in the catalog; none if another node has taken its name. */
  #ownNodes({ id, name }: Member): { node: string }[] {
    return this.#options.tables.node(name).value?.id === id ? [{ node: name }] : []
  }

  /** Returns the other names under which the catalog has the same node. The search runs only if the current name is new in the catalog. */
  #formerNames(id: string, name: string): { node: string }[] {
    const { tables } = this.#options
    if (tables.node(name).value?.id === id) return []
    const nodes = tables.nodes().value.filter(each => each.id === id && !isSameName(each.node, name))
    return nodes.map(({ node }) => ({ node }))
  }
}

function boundProblem({ id, onlyName }: Member, name: string): string | undefined {
  if (onlyName === '' || isSameName(onlyName, name)) return undefined
  return `this node was admitted as ${onlyName} only; to call it ${name}, run "isthmus force-leave --prune ${id}" and have it join again`
}

/** Returns the registration of the node itself. The node id comes from the certificate, never from the agent's report. */
function describe({ node }: NodeSet, from: JoinedNode): RegisterRequest {
  return {
    node: node.node,
    id: from.id,
    address: node.address || from.address,
    taggedAddresses: node.taggedAddresses,
    nodeMeta: node.meta,
    locality: node.locality,
  }
}

function isOlder(a: Position, b: Position): boolean {
  return a.epoch < b.epoch || (a.epoch === b.epoch && a.sequence < b.sequence)
}

function refuseOlder(set: Position, newest: Position): void {
  if (!isOlder(set, newest)) return
  const [given, known] = [set, newest].map(({ epoch, sequence }) => `${epoch}/${sequence}`)
  throw new MeshError(
    'conflict',
    `this set of the node (${given}) is older than the one that the server has (${known}); send the current one`,
  )
}

/** Returns the name of the operation if the audit log records this change of a member. */
function auditedOperation(before: Member, after: Member): string | undefined {
  if (after.isServer) return undefined
  if ((before.state === 'left') !== (after.state === 'left')) return after.state === 'left' ? 'leave' : 'rejoin'
  if (before.name === after.name) return undefined
  // A member that a restored server has admitted again gets its name with its first report.
  return before.name === '' ? 'rejoin' : 'node rename'
}
