/**
 * Runs the handler of a matched route: chooses the partition, authorizes the caller, reads the body, and forwards leader-only requests to
 * the leader.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { MeshError } from '../../../lib/errors.ts'
import { type Origin, originText } from '../../../lib/net/origin.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { ExportedTables } from '../../state/catalog/tables/exported-tables.ts'
import { type ReadTables, VisibleTables } from '../../state/catalog/tables/visible-tables.ts'
import { askedNode } from './asked-agent.ts'
import { handleAttributed } from './attributed.ts'
import { Caller } from '../../identity/acl/caller.ts'
import { Freshness } from './freshness.ts'
import { isRelayed, refusalOfOrigin } from './guard.ts'
import type { ChangeableLimits } from './limits.ts'
import { demandNeeds } from './needs.ts'
import { fromHeader, notLeading } from './other-servers.ts'
import {
  chooseCluster,
  choosePartition,
  hasJsonBody,
  mayMove,
  namedInBody,
  namedInUrl,
  type Asking,
  type Choice,
} from './partition-choice.ts'
import { withPartition } from './partition-members.ts'
import { type LocalParts, isServer, type CommonParts, type PartitionParts, type ServerParts } from './parts.ts'
import type { Reply } from './reply.ts'
import { readBody } from './request-body.ts'
import { Ending, headerOf, RequestCall } from './request-call.ts'
import {
  askedDatacenter,
  checkDatacenter,
  type Query,
  type ReadDefaults,
  type ReadOptions,
  readOptions,
  refuseNamespace,
  tokenOf,
} from './request.ts'
import { type Call, type Route, type RouteWith, isLocalRoute, isPartitionRoute } from './route.ts'
import { guardedReply } from './while-allowed.ts'

export interface DispatchConfig {
  useCache?: boolean
  /** Default maximum staleness of catalog and health reads (`discovery_max_stale`); 0 allows none. */
  discoveryMaxStaleMs?: number
  translateWanAddrs?: boolean
}

const agentLocalRead: ReadOptions = { consistency: 'leader', cached: false, maxAgeMs: Number.POSITIVE_INFINITY }

/** Treats invalid read options as a consistent read, for the steps that precede authorization. */
function orConsistent(read: () => ReadOptions): ReadOptions {
  try {
    return read()
  } catch {
    return { ...agentLocalRead, maxAgeMs: 0 }
  }
}

/** A request after its path was matched. */
export interface Routed {
  path: string
  params: Record<string, string | undefined>
  origin: Origin
}

interface Received {
  request: IncomingMessage
  response: ServerResponse
  query: Query
  routed: Routed
  read: () => ReadOptions
}

export class Dispatcher {
  readonly #agent: LocalParts
  readonly #config: DispatchConfig
  readonly #limits: ChangeableLimits
  readonly #waits: Call['waits']
  /** Set only if other servers write to the same store. */
  readonly #freshness: Freshness | undefined
  /** Abort handles of the in-flight requests. */
  readonly #running = new Set<Ending>()
  #isClosing = false

  constructor(options: { agent: LocalParts; config: DispatchConfig; limits: ChangeableLimits; waits: Call['waits'] }) {
    this.#agent = options.agent
    this.#config = options.config
    this.#limits = options.limits
    this.#waits = options.waits
    if (isServer(options.agent) && options.agent.others) this.#freshness = new Freshness(options.agent)
  }

  async handle(route: Route, request: IncomingMessage, response: ServerResponse, query: Query, routed: Routed): Promise<Reply> {
    refuseNamespace(query, request.headers)
    const { resolver, tables } = this.#agent
    // A request is forwarded only once, so a server that is not the leader refuses a forwarded one.
    if (route.atLeader && routed.origin.kind === 'server' && isServer(this.#agent) && !this.#agent.servers.isLeading) return notLeading()
    const refusal = resolver.deniesByDefault ? undefined : refusalOfOrigin(route, routed.origin, request.headers)
    if (refusal !== undefined) {
      // Close the connection, because the request body is left unread.
      response.setHeader('Connection', 'close')
      throw new MeshError('permission-denied', refusal)
    }
    let options: ReadOptions | undefined
    // Parsed lazily, so that only authorized callers see errors about the read options.
    const read = () =>
      (options ??= route.agentLocal ? agentLocalRead : readOptions(query, request.headers, this.#readDefaults(routed.path)))
    if (this.#freshness) await this.#freshness.before(route, orConsistent(read))
    // Read the default token at each use: a blocked request is authorized again when the previous default token loses its permissions.
    const token = () => tokenOf(query, request.headersDistinct) || (isRelayed(routed.origin) ? '' : this.#agent.defaultToken())
    if (resolver.learn && (route.needs.kind !== 'nothing' || route.scope === 'token')) await new Caller(resolver, token, undefined).learn()
    const asking = {
      route,
      rest: routed.params['*'] ?? '',
      named: namedInUrl(route, query, request.headers),
      token,
      origin: routed.origin,
      from: () => clientOf(request, routed.origin),
    }
    // Another server may have just created the partition.
    if (asking.named !== '' && this.#agent.partitions && !this.#agent.partitions.get(asking.named)) await tables.catchUp()?.catch(() => {})
    const received = { request, response, query, routed, read }
    const body = hasJsonBody(route) && mayMove(this.#agent, asking) ? await readBody(request, route, this.#limits) : undefined
    const named = body && namedInBody(route, body, asking.named, this.#agent.config.partition)
    return this.#dispatch(named ? { ...asking, named } : asking, received, body)
  }

  /** Selects the parts that the handler gets. `body` is given if it was read already. */
  #dispatch(asking: Asking, received: Received, body: Buffer | undefined): Promise<Reply> {
    const [{ route }, agent] = [asking, this.#agent]
    const answer = <Parts extends CommonParts>(served: RouteWith<Parts>, choice: Choice<Parts>) =>
      this.#answer(served, choice, { asking, received, body })
    if (isLocalRoute(route))
      return isPartitionRoute(route)
        ? answer<CommonParts>(route, choosePartition(agent, asking))
        : answer<LocalParts>(route, chooseCluster(agent, asking))
    if (!isServer(agent)) throw new Error(`a client agent must relay ${route.method} ${route.path}`)
    return isPartitionRoute(route)
      ? answer<PartitionParts>(route, choosePartition(agent, asking))
      : answer<ServerParts>(route, chooseCluster(agent, asking))
  }

  async #answer<Parts extends CommonParts>(
    route: RouteWith<Parts>,
    { agent, partition }: Choice<Parts>,
    { asking, received, body }: { asking: Asking; received: Received; body: Buffer | undefined },
  ): Promise<Reply> {
    const { token } = asking
    const { request, response, query, routed, read } = received
    const from = routed.params['proxy'] ?? clientOf(request, routed.origin)
    // The forwarding server has already checked these permissions and recorded the missing ones.
    const isRecorded = routed.origin.kind === 'server' && route.needs.kind === 'permissions'
    const caller = new Caller(agent.resolver, token, isRecorded ? undefined : { from, request: `${route.method} ${route.path}` })
    const ending = new Ending()
    const call = new RequestCall({
      agent: agentFor(agent, partition, caller),
      unfiltered: agent.tables,
      caller,
      partition,
      request,
      method: route.method,
      path: routed.path,
      query,
      params: routed.params,
      origin: routed.origin,
      translateWanAddrs: this.translatesWan(routed.origin),
      waits: this.#waits,
      ending,
      token,
      read,
    })
    demandNeeds(route, call, caller)
    if (!route.agentLocal) checkDatacenter(askedDatacenter(query), agent.config.datacenter, call.agent.tables)
    const stop = () => ending.abort()
    response.once('close', stop)
    this.#running.add(ending)
    if (this.#isClosing) stop()
    const watching = this.#freshness?.watch(route, orConsistent(read), ending)
    try {
      // Do not destroy the request if the handler stops reading early: the error response still has to be sent on this connection.
      if (route.body === 'upload') call.upload = request.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>
      else if (route.method !== 'GET') call.body = body ?? (await readBody(request, route, this.#limits))
      const named = body === undefined && hasJsonBody(route) ? namedInBody(route, call.body, asking.named, partition) : undefined
      if (named !== undefined && named !== partition) return await this.#dispatch({ ...asking, named }, received, call.body)
      if (call.body.length > 0) demandNeeds(route, call, caller)
      // Refuse invalid read options even if the handler does not use them.
      read()
      if (route.atLeader && routed.origin.kind !== 'server' && agent.others) {
        // Name the partition explicitly: the leader does not know which node the request came from.
        if (partition !== defaultPartition && !request.headers['x-consul-partition'])
          request.rawHeaders.push('X-Consul-Partition', partition)
        const answer = await agent.others.answerOfLeader({
          request,
          body: call.body,
          askedNode: askedNode(call),
          from,
          signal: ending.signal,
        })
        if (answer) return answer
      }
      let found = guardedReply(await handleAttributed(route, call, asking.from), call)
      if (ending.reason instanceof MeshError) throw ending.reason
      if (partition !== defaultPartition && found.kind === 'json') found = { ...found, value: withPartition(found.value, partition) }
      return this.#freshness?.dated(found, read()) ?? found
    } finally {
      watching?.close()
      response.removeListener('close', stop)
      this.#running.delete(ending)
    }
  }

  /** Returns `translate_wan_addrs` of the agent that the client asked, which may have relayed the request. */
  translatesWan(origin: Origin): boolean {
    return (origin.kind === 'node' ? origin : this.#config).translateWanAddrs === true
  }

  /** Maps an error thrown by `handle` to the error that the client should see. */
  explained(error: unknown): unknown {
    return this.#freshness?.explained(error) ?? error
  }

  /** Ends all blocking queries, which respond at once with the current state. */
  close(): void {
    this.#isClosing = true
    for (const ending of this.#running) ending.abort()
    this.#freshness?.close()
  }

  #readDefaults(path: string): Partial<ReadDefaults> {
    const discovery = path.startsWith('/v1/catalog/') || path.startsWith('/v1/health/')
    return { useCache: this.#config.useCache ?? true, maxStaleMs: discovery ? this.#config.discoveryMaxStaleMs : 0 }
  }
}

/**
 * Returns the agent parts of a partition, with tables filtered to what the caller may read. The agent's own parts are inherited through a
 * prototype, which is faster than a copy.
 */
function agentFor<Parts extends CommonParts>(parts: Parts, partition: string, caller: Caller): Call<Parts>['agent'] {
  const { tables, config } = parts
  // The parts of non-default partitions are copied instead: one prototype per partition would create one V8 hidden class per partition,
  // which slows every handler.
  const agent: Omit<Parts, 'tables'> & { tables: ReadTables } =
    config.partition === defaultPartition || !parts.partitions ? Object.create(parts) : { ...parts }
  agent.tables = partition === config.partition ? new VisibleTables(tables, caller) : new ExportedTables(tables, partition, caller)
  return agent
}

/** Describes the client for logs and reports. */
function clientOf(request: IncomingMessage, origin: Origin): string {
  // Name the node for a relayed request, because most such clients connect to their own agent from 127.0.0.1.
  if (origin.kind === 'node') return `node ${origin.node || origin.id}`
  const told = origin.kind === 'server' ? headerOf(request, fromHeader.toLowerCase()) : undefined
  return told === undefined ? originText(origin) : decodeURIComponent(told)
}
