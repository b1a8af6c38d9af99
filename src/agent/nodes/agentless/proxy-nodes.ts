/**
 * Nodes of proxies that have no agent on their host: a container, or a single program. Such a proxy reports its node itself, with all
 * services and checks, and repeats the report every few seconds. The server considers it lost when its snapshot stream has ended, or it has
 * been silent for too long. The node's health check then turns critical, and later the node is removed. With several servers, the server at
 * which the node was registered decides whether it is lost, and the others forward what they hear from the proxy.
 */
import { causeOf, type KnownCause } from '../../../mesh/catalog/check-cause.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { Logger } from '../../../lib/log.ts'
import { isPause, isStall, reconnectGraceMs } from '../../../lib/time/process-pause.ts'
import { sleepAware } from '../../lib/sleep-aware-clock.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { deregisterAfterMs, type HealthCheck, withState } from '../../../mesh/catalog/check.ts'
import { podCheck, podMeta } from '../../../mesh/catalog/kubernetes.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { isProxyNode, livenessId, proxyLivenessName, proxyNodeMark as mark } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Op } from '../../state/store/store.ts'
import { hasRestartedAsOther, portsOf } from './restarted-proxies.ts'
import { accessorOfNode, notesOfAccessor, putLost, type LostProxies } from './lost-proxies.ts'

const left = { output: 'The proxy has closed its connection', cause: { kind: 'proxy-left' } satisfies KnownCause }

export const proxyNodeLimits = {
  /** How long a proxy has to open a new stream after it closed its last one. A killed proxy closes its stream, too, and opens none. */
  reconnectMs: 500,
  /** After this time without a report, the host is gone or cut off. */
  silentMs: 15_000,
  /** A lost node is removed after this time, or sooner by the DeregisterCriticalServiceAfter of a check. */
  removeMs: 300_000,
  sweepMs: 2500,
  /** Extra time for other servers to report that the proxy has a stream there. */
  objectionMs: 1000,
} as const

/** The liveness of proxies that servers exchange, as ids of the proxies' processes. */
export interface LivenessUpdate {
  heard: readonly string[]
  /** Proxies whose streams have ended. */
  left: readonly string[]
}

/** The other servers that share the store. */
export interface SharedProxies {
  readonly ownId: string
  isAlive(server: string): boolean
  /** True if this server tracks the liveness of the nodes that were registered at `server`. */
  judges(server: string): boolean
  tell(news: Partial<LivenessUpdate>, when: 'soon' | 'later'): void
  onNews(listener: (news: LivenessUpdate) => void): { close(): void }
}

/** A proxy's report: its node, with all services and checks. */
export interface ProxyNodeSet {
  /** The node. Its id identifies the proxy's process. */
  node: Node
  services: readonly NodeService[]
  checks: readonly HealthCheck[]
  /** The accessor of the token that sent the report. */
  accessorId?: string
}

interface Life {
  name: string
  /** The id of the process that owns the node. */
  id: string
  /** When the proxy was last heard, in monotonic ms. */
  heardMs: number
  streams: number
  /** When the proxy closed its last stream. */
  leftMs?: number
  lostMs?: number
  last?: LastReport
  /** True if this server was responsible for the node's liveness at the last check. */
  isJudged: boolean
  /** True once the proxy has reported to this server process. */
  wasHeard?: true
}

/** A digest of the previous report. Most reports repeat it, and then need no parsing and no comparison. */
interface LastReport {
  digest: string
  permissions: readonly Permission[]
  /** The index of the node's catalog records after that report. */
  index: number
}

export interface ProxyNodesOptions {
  tables: Tables
  catalog: Pick<Catalog, 'change' | 'deregister'>
  /** The records of lost proxies. Absent on a client agent. */
  lost?: LostProxies
  /** The other servers. Absent for a single server. */
  shared?: SharedProxies | undefined
  clock: Clock
  logger: Logger
}

export class ProxyNodes {
  readonly #options: ProxyNodesOptions
  readonly #lives = new Map<string, Life>()
  /** Node names by process id. */
  readonly #names = new Map<string, string>()
  readonly #locks = new KeyedMutex()
  readonly #timers = new Set<Timer>()
  readonly #subscriptions: { close(): void }[]
  /**
   * The partition's prefix for ids in `LivenessUpdate`s. A proxy chooses its own id, and could choose that of a proxy in another partition.
   */
  readonly #idPrefix: string
  /**
   * Monotonic time by which the next timer must fire while a sweep is scheduled. A timer that fires much later reveals a pause of this
   * process. Its own due time is not enough: after the host has slept, a new timer can fire before the overdue sweep.
   */
  #tickDueMs = Infinity
  /** After a pause, no proxy counts as lost before this time. */
  #graceUntilMs = 0
  #nodesIndex = -1
  #closed = false

  constructor(options: ProxyNodesOptions) {
    this.#options = { ...options, clock: sleepAware(options.clock) }
    const { tables, shared } = options
    this.#idPrefix = tables.partitionName === defaultPartition ? '' : `${tables.partitionName}/`
    const nodes = tables.subscribe(
      () => ['nodes'],
      () => this.#sweepLater(),
    )
    this.#subscriptions = shared ? [nodes, shared.onNews(news => this.#applyRemoteLiveness(news))] : [nodes]
    this.#sweepLater()
  }

  /**
   * If a report repeats the node's previous one and the catalog is unchanged, returns the permissions that the previous report needed. The
   * caller must check them, and then call `heard`.
   */
  repeated(node: string, digest: string): readonly Permission[] | undefined {
    const life = this.#lives.get(nameKey(node))
    const isSame = life?.last?.digest === digest && life.lostMs === undefined && life.last.index === this.#indexOf(node)
    return isSame ? life.last!.permissions : undefined
  }

  heard(node: string): void {
    const life = this.#lives.get(nameKey(node))
    if (life) this.#recordHeartbeat(life)
  }

  /** Writes what differs from the catalog. Throws `conflict` if the name belongs to another node. */
  report({ node, services, checks, accessorId = '' }: ProxyNodeSet, last?: Omit<LastReport, 'index'>): Promise<void> {
    return this.#locked(node.node, async () => {
      this.#refuseTaken(node, services, accessorId)
      this.#refuseForeignId(node)
      const { node: name, address } = node
      const base = { node: name, id: node.id, address, locality: node.locality, nodeMeta: { ...node.meta, [mark]: this.#judgeFor(name) } }
      const health = { checkId: livenessId, name: proxyLivenessName, status: 'passing', output: 'The proxy is connected to a server' }
      const isNew = this.#options.tables.node(name).value === undefined
      const isNewPod = services.some(each => each.meta?.[podMeta.uid]) && !this.#options.tables.checkOf(name, podCheck.checkId)
      await this.#options.catalog.change({
        register: [
          { ...base, check: { ...health, notes: notesOfAccessor(accessorId), accessorId }, checks: isNewPod ? [podCheck] : [] },
          ...services.map(service => ({ ...base, service, checks: checks.filter(each => each.serviceId === service.id) })),
        ],
        deregister: this.#surplus(name, services, checks),
      })
      if (isNew) await this.#options.lost?.forget(name)
      const life = this.#lifeOf(node)
      this.#give(life, node.id)
      life.isJudged = this.#judges(life)
      this.#recordHeartbeat(life)
      if (life.lostMs !== undefined) this.#options.logger.info({ node: name }, 'the proxy of this node has reconnected')
      life.lostMs = undefined
      if (last) life.last = { ...last, index: this.#indexOf(name) }
    })
  }

  /** Returns the node name of a proxy by the id of its process, which is unique even where names are not. */
  nameOf(id: string): string | undefined {
    if (!this.#names.has(id)) this.#syncWithCatalog()
    return this.#names.get(id)
  }

  /** Removes the node, unless another process owns it by now. */
  leave({ node: name, id }: Pick<Node, 'node' | 'id'>): Promise<void> {
    return this.#locked(name, async () => {
      if (this.#options.tables.node(name).value?.id === id) await this.#remove(name)
    })
  }

  /**
   * Call this for each snapshot stream of a proxy. When the stream ends, call `end` with true if the proxy closed it, and false if the
   * server did.
   */
  streaming(node: string): { end(byProxy: boolean): void } {
    const known = this.#options.tables.node(node).value
    if (!known || !isProxyNode(known)) return { end() {} }
    const life = this.#lifeOf(known)
    life.streams += 1
    // Another server may have reported that the proxy left, so correct that.
    if (life.leftMs !== undefined) this.#options.shared?.tell({ heard: [this.#idPrefix + life.id] }, 'soon')
    life.leftMs = undefined
    return {
      end: byProxy => {
        life.streams -= 1
        if (life.streams > 0 || !byProxy) return
        this.#options.shared?.tell({ left: [this.#idPrefix + life.id] }, 'soon')
        this.#recordDisconnect(life)
      },
    }
  }

  close(): void {
    this.#closed = true
    for (const each of this.#subscriptions) each.close()
    for (const timer of this.#timers) timer.cancel()
  }

  #recordHeartbeat(life: Life): void {
    const { clock, shared } = this.#options
    life.heardMs = clock.monotonicMs()
    life.wasHeard = true
    if (shared && !this.#judges(life)) shared.tell({ heard: [this.#idPrefix + life.id] }, 'later')
  }

  /** Records that the proxy closed its last stream, here or at another server. */
  #recordDisconnect(life: Life): void {
    life.leftMs = this.#options.clock.monotonicMs()
    this.#after(this.#reconnectMs, () => this.#detectFailure(life))
  }

  /** Applies the heartbeats and disconnects that another server has seen. */
  #applyRemoteLiveness({ heard, left }: LivenessUpdate): void {
    const lifeOf = (id: string) =>
      id.startsWith(this.#idPrefix) ? this.#lives.get(nameKey(this.nameOf(id.slice(this.#idPrefix.length)) ?? '')) : undefined
    const { clock, shared } = this.#options
    for (const life of heard.map(lifeOf)) {
      if (!life) continue
      life.heardMs = clock.monotonicMs()
      // The server that heard the proxy has made the node healthy again.
      life.lostMs = undefined
    }
    for (const life of left.map(lifeOf)) {
      if (!life) continue
      if (life.streams > 0) shared?.tell({ heard: [this.#idPrefix + life.id] }, 'soon')
      else this.#recordDisconnect(life)
    }
  }

  get #reconnectMs(): number {
    return proxyNodeLimits.reconnectMs + (this.#options.shared ? proxyNodeLimits.objectionMs : 0)
  }

  #judges({ name }: Pick<Life, 'name'>): boolean {
    const { shared, tables } = this.#options
    return shared?.judges(tables.node(name).value?.meta?.[mark] ?? '') ?? true
  }

  /**
   * Returns the value of the node's meta key that names the server responsible for it. The value stays the same while that server is alive.
   */
  #judgeFor(name: string): string {
    const { shared, tables } = this.#options
    if (!shared) return 'true'
    const present = tables.node(name).value?.meta?.[mark] ?? ''
    return shared.isAlive(present) ? present : shared.ownId
  }

  #refuseTaken({ node: name, id, address }: Node, services: readonly NodeService[], accessorId: string): void {
    const known = this.#options.tables.node(name).value
    if (known === undefined || known.id === id) return
    if (!isProxyNode(known)) {
      throw new MeshError(
        'conflict',
        `node ${JSON.stringify(name)} is registered by an agent or another program; choose another name (--node)`,
      )
    }
    const life = this.#lifeOf(known)
    const isGone = life.lostMs !== undefined || (life.streams === 0 && life.leftMs !== undefined)
    if (isGone || (this.#options.shared && this.#isCritical(name))) return
    // Allow the takeover if server and proxy both restarted: the former proxy has not reported since, and the new one has its ports, and
    // its address or, as in a re-created container, its token.
    const isUnheard = !this.#options.shared && life.streams === 0 && !life.wasHeard
    const former = this.#options.tables.nodeServices(name).value?.services ?? []
    const hasItsToken = accessorId !== '' && accessorId === accessorOfNode(this.#options.tables.checkOf(name, livenessId))
    if (isUnheard && (known.address === address || hasItsToken) && portsOf(former) === portsOf(services)) return
    throw new MeshError(
      'conflict',
      `node ${JSON.stringify(name)} belongs to another running proxy, at ${known.address}; choose another name (--node)`,
    )
  }

  /** Refuses an id that belongs to another node. Proxies and agents are looked up by their node id, which any token can read. */
  #refuseForeignId({ node: name, id }: Node): void {
    const { tables } = this.#options
    const owner = tables.node(name).value?.id !== id && tables.findNode(each => each.id === id || (each.node === id && id !== name))
    if (owner) throw new MeshError('conflict', `the id ${id} belongs to the node ${JSON.stringify(owner.node)}; restart this proxy`)
  }

  #indexOf(node: string): number {
    const { tables } = this.#options
    return tables.indexOf([...tables.nodeServices(node).topics, ...tables.checksOfNode(node).topics])
  }

  #surplus(node: string, services: readonly NodeService[], checks: readonly HealthCheck[]) {
    const { tables } = this.#options
    const gone = (tables.nodeServices(node).value?.services ?? []).filter(each => !services.some(({ id }) => id === each.id))
    const surplus = tables
      .checksOfNode(node)
      .value.filter(
        ({ checkId, serviceId }) => checkId !== livenessId && checkId !== podCheck.checkId && !gone.some(({ id }) => id === serviceId),
      )
      .filter(each => !checks.some(({ checkId }) => checkId === each.checkId))
    return [...gone.map(({ id }) => ({ node, serviceId: id })), ...surplus.map(({ checkId }) => ({ node, checkId }))]
  }

  #lifeOf({ node: name, id }: Pick<Node, 'node' | 'id'>, heardMs = this.#options.clock.monotonicMs()): Life {
    const key = nameKey(name)
    let life = this.#lives.get(key)
    if (!life) {
      life = { name, id, heardMs, streams: 0, isJudged: this.#options.shared === undefined }
      this.#lives.set(key, life)
      this.#names.set(id, name)
      this.#sweepLater()
    }
    return life
  }

  /** Assigns the node to the process `id`, which may be taking over the name of a process that is gone. */
  #give(life: Life, id: string): void {
    this.#names.delete(life.id)
    this.#names.set(id, life.name)
    life.id = id
  }

  /** Resets the node's liveness after another server has given its name to another process. */
  #replace(life: Life, id: string): void {
    this.#give(life, id)
    life.heardMs = this.#options.clock.monotonicMs()
    life.leftMs = life.lostMs = life.last = undefined
  }

  /**
   * Starts tracking the nodes that were stored before this server started or came with a backup, and drops those that another client
   * removed.
   */
  #syncWithCatalog(): void {
    const { tables, clock, shared } = this.#options
    const index = tables.indexOf(['nodes'])
    if (index === this.#nodesIndex) return
    this.#nodesIndex = index
    const present = new Set<string>()
    for (const node of tables.nodes().value) {
      if (!isProxyNode(node)) continue
      const key = nameKey(node.node)
      present.add(key)
      const life = this.#lifeOf(node, clock.monotonicMs() + reconnectGraceMs - proxyNodeLimits.silentMs)
      if (shared && life.id !== node.id) this.#replace(life, node.id)
    }
    for (const life of this.#lives.values()) if (!present.has(nameKey(life.name)) && life.streams === 0) this.#forget(life)
  }

  /** Schedules the next sweep. Sweeps stop while there are no proxy nodes, because most partitions have none. */
  #sweepLater(): void {
    if (this.#tickDueMs < Infinity) return
    this.#tickDueMs = this.#options.clock.monotonicMs() + proxyNodeLimits.sweepMs
    this.#after(proxyNodeLimits.sweepMs, () => this.#sweep())
  }

  #sweep(): void {
    this.#tickDueMs = Infinity
    this.#syncWithCatalog()
    for (const life of this.#lives.values()) this.#detectFailure(life)
    if (this.#lives.size > 0) this.#sweepLater()
  }

  #detectFailure(life: Life): void {
    // The node was removed meanwhile, and its name may belong to another process by now.
    if (this.#lives.get(nameKey(life.name)) !== life) return
    const { clock, logger } = this.#options
    const now = clock.monotonicMs()
    const wasJudged = life.isJudged
    life.isJudged = this.#judges(life)
    if (!life.isJudged) return void (life.lostMs = undefined)
    const { silentMs } = proxyNodeLimits
    // This server has just taken over from a stopped one. Grant a grace period, because the proxy may still be reconnecting.
    if (!wasJudged) life.heardMs = Math.max(life.heardMs, now + reconnectGraceMs - silentMs)
    const hasLeft = life.streams === 0 && life.leftMs !== undefined && life.heardMs <= life.leftMs
    const isLost = (hasLeft && now - life.leftMs! >= this.#reconnectMs) || now - life.heardMs >= silentMs
    if (!isLost || now < this.#graceUntilMs) return
    const hasSuccessor = life.lostMs !== undefined && hasRestartedAsOther(life.name, this.#options.tables)
    const isOverdue = hasSuccessor || (life.lostMs !== undefined && now - life.lostMs >= this.#removeAfterMs(life.name))
    if (life.lostMs !== undefined && !isOverdue) return
    life.lostMs ??= now
    const work = async () => {
      // The proxy may have been heard, or its node removed, while this waited for the lock.
      if (life.lostMs === undefined || this.#lives.get(nameKey(life.name)) !== life || this.#closed) return
      if (isOverdue && this.#isCritical(life.name))
        return this.#remove(life.name, hasLeft || hasSuccessor ? [] : this.#lostRecord(life.name))
      if (isOverdue) return void (life.lostMs = undefined)
      logger.warn({ node: life.name }, 'the proxy of this node is gone; its instances get no more calls')
      await this.#fail(life.name, hasLeft ? left : { output: 'The proxy is silent' })
    }
    this.#locked(life.name, work).catch((error: unknown) => {
      if (!isOverdue) life.lostMs = undefined
      if (!this.#closed) logger.warn({ node: life.name, error: messageOf(error) }, 'writing the state of a proxy failed; retrying')
    })
  }

  #removeAfterMs(node: string): number {
    const checks = this.#options.tables.checksOfNode(node).value
    return Math.min(proxyNodeLimits.removeMs, ...checks.map(({ definition }) => deregisterAfterMs(definition)))
  }

  /** True if the node's liveness check is critical, which may be because another server has found the proxy lost. */
  #isCritical(node: string): boolean {
    return this.#options.tables.checkOf(node, livenessId)?.status === 'critical'
  }

  async #fail(node: string, why: { output: string; cause?: KnownCause }): Promise<void> {
    const { tables, catalog } = this.#options
    const check = tables.checkOf(node, livenessId)
    if (!check) return
    await catalog.change({ register: [{ node, skipNodeUpdate: true, check: withState(check, { status: 'critical', ...why }) }] })
  }

  #lostRecord(node: string): Op[] {
    const { tables, clock } = this.#options
    const liveness = tables.checkOf(node, livenessId)
    // A proxy that closed its connection needs no record. Read that from the check, because this server may have restarted since.
    const proxies =
      liveness && causeOf(liveness)?.kind === 'proxy-left'
        ? []
        : (tables.nodeServices(node).value?.services ?? []).filter(each => each.kind)
    const namesOf = (isMeshGateway: boolean) =>
      proxies
        .filter(each => (each.kind === 'mesh-gateway') === isMeshGateway)
        .map(each => each.proxy.destinationServiceName || each.service)
    const meta = Object.fromEntries(Object.values(podMeta).map(key => [key, proxies[0]?.meta?.[key] ?? '']))
    const lost = {
      node,
      lostAt: clock.nowMs(),
      accessorId: accessorOfNode(liveness),
      services: namesOf(false),
      meshGateways: namesOf(true),
      meta,
    }
    return proxies.length === 0 ? [] : [putLost(lost)]
  }

  async #remove(name: string, ops: readonly Op[] = []): Promise<void> {
    const { catalog } = this.#options
    await (ops.length === 0 ? catalog.deregister({ node: name }) : catalog.change({ deregister: [{ node: name }], ops }))
    const life = this.#lives.get(nameKey(name))
    if (life) this.#forget(life)
    this.#options.logger.info({ node: name }, 'node of a proxy removed')
  }

  #forget({ name, id }: Life): void {
    this.#lives.delete(nameKey(name))
    this.#names.delete(id)
  }

  #locked(name: string, work: () => Promise<void>): Promise<void> {
    return this.#locks.run(nameKey(name), work)
  }

  #after(ms: number, work: () => void): void {
    if (this.#closed) return
    const { clock } = this.#options
    const dueMs = clock.monotonicMs() + ms
    const timer = clock.after(ms, () => {
      const nowMs = clock.monotonicMs()
      if (isPause(nowMs - Math.min(dueMs, this.#tickDueMs))) this.#graceUntilMs = nowMs + reconnectGraceMs
      if (this.#tickDueMs < Infinity) this.#tickDueMs = nowMs + proxyNodeLimits.sweepMs
      this.#timers.delete(timer)
      if (isStall(nowMs - dueMs)) this.#after(ms, work)
      else if (!this.#closed) work()
    })
    this.#timers.add(timer)
  }
}
