/**
 * Serves the snapshots of this host's proxies, live from a server or from the cache. The server authorizes each proxy's token. While no
 * server is reachable, the agent authorizes it with the cached ACL rules.
 */
import type { ClientRequest, IncomingMessage, ServerResponse } from 'node:http'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import { isGranted, refusalOf, type Permission } from '../../../mesh/acl/permission.ts'
import { maxExtendedMs } from '../../../mesh/acl/settings.ts'
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import { defaultPartition, otherPartition } from '../../../mesh/names/partition-name.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import {
  confirmsHeader,
  heldRevisionHeader,
  internalApi,
  proxyNode,
  registrationTokenHeader,
  remoteProxyHeader,
  staleCacheSuffix,
} from '../../../wire/proxies/internal-api.ts'
import { namesHeader, namesHeaders, namesRefusal, parseNames } from '../../../wire/snapshots/name-subscriptions.ts'
import { heldSnapshotHeader } from '../../../wire/snapshots/snapshot-digest.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { LocalAgent } from '../../nodes/local/local-agent.ts'
import { NameChanges } from './name-changes.ts'
import { ownerKey, type SnapshotCache, type SnapshotOwner } from './snapshot-cache.ts'
import type { ServerLink } from '../link/server-link.ts'
import { SnapshotFeed, type Corrections } from './snapshot-feed.ts'
import type { SnapshotText } from './snapshot-lines.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'
import { capabilitiesOf, capabilityHeaders, type Capabilities } from '../../../wire/snapshots/proxy-capabilities.ts'

export interface ProxySnapshotsOptions {
  link: ServerLink
  /** The name of this host's node. */
  node: string
  /** The node's partition; the default partition if absent. */
  partition?: string
  kept: SnapshotCache
  corrections: Corrections
  localAgent: Pick<LocalAgent, 'services' | 'runChecksNow' | 'tokens' | 'followExposure'>
  resolver: Resolver
  /** Whether `acl.down_policy` lets tokens keep their cached permissions while no server is reachable. */
  extendsTokens: boolean
  /** Replaces the default wait of a starting proxy for a connected server. */
  timeouts?: typeof timeouts
  defaultToken: () => string
  /** Called when a proxy of this host begins a stream whose token a server has accepted. */
  onAccepted?: (proxyId: string, token: string) => Promise<void>
  /** While the agent stops, its streams stay open until its connection closes. A server would otherwise take the proxies for stopped. */
  isClosing?: () => boolean
  /** Sends a request to a server. */
  request: (path: string, headers: Record<string, string>, method?: string) => ClientRequest
  metrics: Registry
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
}

/** How long a starting proxy waits for a server: `keptMs` if a cached snapshot exists, else `firstMs`. */
const timeouts = { keptMs: 300, firstMs: 3000 }
/** Limit of the data buffered for one slow stream. Above it, the stream is closed. */
const maxUnsentBytes = 16 * 1024 * 1024

export class ProxySnapshots {
  readonly #options: ProxySnapshotsOptions
  readonly #feeds = new Map<string, SnapshotFeed>()
  readonly #nameChanges = new NameChanges()
  /** The streams of proxies that sent no token, each with the default token that applied when the stream was opened. */
  readonly #byDefault = new Map<ServerResponse, string>()
  /** The open streams of the proxies that are registered with this agent. */
  readonly #ownStreams = new Set<ServerResponse>()
  /** Pending `close` calls of removed feeds, which may still be writing to disk. */
  readonly #ended = new Set<Promise<void>>()

  constructor(options: ProxySnapshotsOptions) {
    this.#options = options
    const feeds = this.#feeds
    void new Gauge({
      name: 'isthmus_agent_proxies_served',
      help: 'Proxies that follow this agent, by where their snapshots come from: a server, or what this agent kept while no server answers.',
      labelNames: ['source'],
      registers: [options.metrics],
      collect() {
        const followed = [...feeds.values()].filter(each => each.isFollowed)
        const live = followed.filter(each => each.isConfirmed).length
        this.set({ source: 'server' }, live)
        this.set({ source: 'kept' }, followed.length - live)
      },
    })
  }

  /**
   * Serves a proxy's request, or returns false if the caller must relay it to a server. If the request may name a service that is linked to
   * a terminating gateway, the token that registered the proxy is first added as a header.
   */
  serve(request: IncomingMessage, response: ServerResponse, isRemote = false): boolean {
    const proxy = this.#ownerOf(request, 'PUT', internalApi.sign('')) ?? this.#ownerOf(request, 'PUT', internalApi.defaultCall(''))
    if (proxy) request.rawHeaders.push(...Object.entries(this.#registrationHeader(proxy)).flat())
    if (this.#holdsBack(request, isRemote)) return Boolean(response.end('{}'))
    if (this.#ownerOf(request, 'PUT', internalApi.names(''))) {
      this.#nameChanges.take(request).then(
        isAccepted => (isAccepted ? response.end('{}') : refuse(response, 409, namesRefusal)),
        () => refuse(response, 400, 'Request decode failed: the body is not a change of names within the limits'),
      )
      return true
    }
    const owner = this.#ownerOf(request, 'GET', internalApi.snapshot(''))
    if (!owner) return false
    if (request.headers['x-consul-token'] === undefined) {
      this.#byDefault.set(response, owner.token)
      response.once('close', () => this.#byDefault.delete(response))
    }
    this.#answer(isRemote ? { ...owner, isRemote } : owner, response).catch((error: unknown) => {
      logInternalError(this.#options.logger, error, 'serving the snapshot of a proxy', { proxyId: owner.proxyId })
      response.destroy()
    })
    return true
  }

  /**
   * Closes the streams that were opened with a previous default token. Their proxies reconnect at once, and a server authorizes them by the
   * current one.
   */
  renewDefaultToken(): void {
    const present = this.#options.defaultToken()
    for (const [response, token] of this.#byDefault) if (token !== present) response.end()
  }

  /** True if a proxy that is registered with this agent is running. */
  get hasProxies(): boolean {
    return this.#ownStreams.size > 0
  }

  async close(): Promise<void> {
    await Promise.all([...this.#ended, ...[...this.#feeds.values()].map(each => each.close())])
  }

  /**
   * Whether to withhold from the server a process's confirmation that it has applied a snapshot. All processes of a proxy share one stream
   * from the server, so only the confirmation of the last process is relayed. That request is marked if any cache is stale.
   */
  #holdsBack(request: IncomingMessage, isRemote: boolean): boolean {
    const [prefix, answer = '', process] = /^\/v1\/internal\/isthmus\/confirm\/([^/]+)\/([^/]+)\//.exec(request.url ?? '') ?? []
    const owner = prefix && this.#ownerOf(request, 'PUT', prefix)
    if (!owner) return false
    const own = ownerKey(isRemote ? { ...owner, isRemote } : owner)
    const feeds = [...this.#feeds].flatMap(([key, feed]) => (key.startsWith(own) ? feed : []))
    const ask = answer.replace(staleCacheSuffix, '')
    if (feeds.some(feed => feed.awaitsOthers(ask, process!, ask !== answer))) return true
    if (feeds.some(feed => feed.hasStaleCache)) request.url = request.url!.replace(answer, ask + staleCacheSuffix)
    return false
  }

  /** Identifies the proxy behind a request. Returns undefined for other requests: a proxy sends its token only in `X-Consul-Token`. */
  #ownerOf({ method, url = '', headers }: IncomingMessage, wanted: string, prefix: string): SnapshotOwner | undefined {
    const [path, query] = url.split('?') as [string, string | undefined]
    const parameters = new URLSearchParams(query)
    if (method !== wanted || !path.startsWith(prefix) || headers.authorization !== undefined || parameters.has('token')) return undefined
    // This host's proxies are in its own partition. Requests for other partitions are relayed.
    const named = parameters.get('partition') || headers['x-consul-partition']?.toString()
    if (otherPartition(named, this.#options.partition ?? defaultPartition) !== undefined) return undefined
    try {
      const token = headers['x-consul-token'] ?? this.#options.defaultToken()
      const proxyId = decodeURIComponent(path.slice(prefix.length))
      return { node: parameters.get(proxyNode) || this.#options.node, proxyId, token: String(token) }
    } catch {
      return undefined
    }
  }

  #registrationHeader({ node, proxyId }: SnapshotOwner): Record<string, string> {
    const { localAgent } = this.#options
    // Use a stored token only if the proxy is registered with this agent. The store may have tokens under other service ids, and anyone
    // may register such an id in the catalog.
    const token = isSameName(node, this.#options.node) && localAgent.services().get(proxyId)?.kind && localAgent.tokens?.of(proxyId)
    // A service definition may have any text as its token, but a header may not.
    return token && /^[!-~]{1,1024}$/.test(token) ? { [registrationTokenHeader]: token } : {}
  }

  async #answer(owner: SnapshotOwner, response: ServerResponse): Promise<void> {
    const { node, localAgent } = this.#options
    const isOwn = isSameName(owner.node, node) && clientOnlyService(owner.proxyId) === undefined
    const isRegisteredHere = () => isOwn && localAgent.services().has(owner.proxyId)
    if (isOwn && !isRegisteredHere()) {
      const text = `no proxy ${JSON.stringify(owner.proxyId)} is registered on this agent; register its service with a SidecarService first`
      return refuse(response, 404, text)
    }
    if (isOwn && !response.closed) this.#ownStreams.add(response.once('close', () => this.#ownStreams.delete(response)))
    const capabilities = capabilitiesOf(name => response.req.headers[name]?.toString())
    const feed = this.#feedOf(owner, capabilities, isRegisteredHere)
    const names = parseNames(response.req.headers[namesHeader]?.toString())
    let release = feed.hold(names)
    response.once('close', () => this.#options.isClosing?.() || release())
    await feed.settled(this.#options.timeouts ?? timeouts, names)
    const { snapshot, refusal } = feed
    if (!snapshot) {
      if (refusal) return refuse(response, refusal.status, refusal.text)
      return refuse(
        response,
        500,
        `No known Consul servers: none answers, and this agent has no snapshot of ${owner.proxyId} for its token`,
      )
    }
    const denial = feed.isConfirmed ? undefined : await this.#denialOf(owner, snapshot)
    if (denial) return refuse(response, denial.code === 'permission-denied' ? 403 : 500, denial.message)
    if (response.destroyed) return
    response.writeHead(200, { 'Content-Type': 'application/x-ndjson', 'Cache-Control': 'no-store' })
    const expose = isOwn ? localAgent.followExposure(owner.proxyId) : undefined
    const write = (text: string) => {
      const hasChecks = feed.snapshot?.resources.get(`self/${owner.proxyId}`)?.text.includes('"exposedChecks":{') === true
      expose?.(hasChecks)
      if (response.writableLength > maxUnsentBytes) response.destroy()
      else response.write(text)
    }
    const stream = {
      names: new Set(names),
      onChange: (added: readonly string[]) => {
        const releaseFormer = release
        // List the added names first, because the names at the end are dropped if the limit is exceeded.
        release = feed.hold([...added, ...stream.names])
        releaseFormer()
        void feed.settled(timeouts, added).then(() => response.destroyed || reader.sendKey((key = this.#nameChanges.newKey(stream))))
      },
    }
    let key = this.#nameChanges.newKey(stream)
    const reader = feed.follow(write, () => response.end(), response.req.headers[confirmsHeader]?.toString(), key)
    response.once('close', () => {
      this.#nameChanges.revoke(key)
      reader.close()
      // When a proxy is killed, this connection is the first to close, so run its health checks at once.
      if (isOwn) localAgent.runChecksNow(owner.proxyId)
    })
    if (!isOwn || !feed.isConfirmed) return
    await this.#options.onAccepted?.(owner.proxyId, owner.token).catch((error: unknown) => {
      this.#options.logger.warn({ proxyId: owner.proxyId, error: messageOf(error) }, 'the token of a sidecar was not kept for its service')
    })
  }

  /**
   * Returns the feed (the shared stream from a server) for a proxy process. Processes with other capabilities get a separate feed,
   * so that the server learns that they exist.
   */
  #feedOf(owner: SnapshotOwner, capabilities: Capabilities, isRegisteredHere: () => boolean): SnapshotFeed {
    const key = ownerKey(owner) + [...capabilities].join()
    const known = this.#feeds.get(key)
    if (known) return known
    const { request, localAgent } = this.#options
    const query = `?${proxyNode}=${encodeURIComponent(owner.node)}`
    const token: Record<string, string> = owner.token === '' ? {} : { 'X-Consul-Token': owner.token }
    const feed = new SnapshotFeed({
      ...this.#options,
      owner,
      request: (held, names) => {
        const sent = request(internalApi.snapshot(owner.proxyId) + query, {
          ...this.#registrationHeader(owner),
          ...namesHeaders(names),
          ...token,
          ...(owner.isRemote && { [remoteProxyHeader]: '1' }),
          ...capabilityHeaders(capabilities),
          ...(held && { [heldSnapshotHeader]: held.digest, [heldRevisionHeader]: String(held.revision) }),
        })
        const watch = localAgent.tokens?.onReplaced(owner.proxyId, owner.token, () =>
          sent.destroy(new Error('registered with another token')),
        )
        return sent.once('close', () => watch?.close())
      },
      changeNames: change =>
        new Promise((resolve, reject) => {
          request(internalApi.names(owner.proxyId) + query, token, 'PUT')
            .on('error', reject)
            .on('response', answer => (answer.resume().statusCode === 200 ? resolve() : reject(new Error(namesRefusal))))
            .end(JSON.stringify(change))
        }),
      isRegisteredHere,
      onEnd: () => this.#end(key, feed),
    })
    this.#feeds.set(key, feed)
    return feed
  }

  #end(key: string, feed: SnapshotFeed): void {
    if (this.#feeds.get(key) === feed) this.#feeds.delete(key)
    const ended = feed.close().finally(() => this.#ended.delete(ended))
    this.#ended.add(ended)
  }

  /** Returns why the token may not read the cached snapshot, or undefined if it may. */
  async #denialOf({ token }: SnapshotOwner, snapshot: SnapshotText): Promise<MeshError | undefined> {
    const { resolver, clock, extendsTokens } = this.#options
    if (resolver.mode === 'off') return undefined
    // A server that hangs must not keep the proxy waiting.
    await Promise.race([resolver.learn?.(token), new Promise<void>(resolve => clock.after(timeouts.keptMs, resolve))])
    const resolved = resolver.resolve(token)
    if (resolver.mode !== 'enforce') return undefined
    if (resolved instanceof MeshError) {
      // After a restart, the agent may have no cached rules for the token. A server authorized the token for this cached snapshot, so
      // `down_policy` may extend that authorization.
      const ageMs = Math.abs(clock.nowMs() - snapshot.confirmedAtMs)
      const isExtended = resolved.code === 'unavailable' && extendsTokens && ageMs < maxExtendedMs
      return isExtended ? undefined : resolved
    }
    const needed: Permission = { resource: 'service', access: 'write', name: serviceIn(snapshot) }
    return isGranted(resolved.authorizer, needed) ? undefined : refusalOf(resolved.accessorId, needed)
  }
}

function serviceIn({ resources }: SnapshotText): string {
  const self = [...resources.values()].find(({ kind }) => kind === 'self')
  const { value } = JSON.parse(self?.text ?? '{}') as { value?: { service?: unknown } }
  return typeof value?.service === 'string' ? value.service : ''
}

function refuse(response: ServerResponse, status: number, text: string): void {
  if (response.destroyed) return
  response.writeHead(status, { 'Content-Type': 'text/plain; charset=utf-8' })
  response.end(text)
}
