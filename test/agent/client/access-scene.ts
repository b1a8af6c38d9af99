/**
 * A cluster of one server, and the API of an agent on another host, whose requests are judged by ClientAccess. `link` leads to the calls of the server
 * directly; a test may break it.
 */
import { randomUUID } from 'node:crypto'
import type { Test } from 'tap'
import type { TokenCache } from '../../../src/agent/client/acl/token-cache.ts'
import { ClientAccess, KeptClusterAcl } from '../../../src/agent/client/acl/client-access.ts'
import type { ServerLink } from '../../../src/agent/client/link/server-link.ts'
import { startHttpServer } from '../../../src/agent/apis/http/server.ts'
import type { JoinedNode, NodeCall } from '../../../src/agent/mesh/members/joined-node.ts'
import { accessCalls } from '../../../src/agent/mesh/members/token-answer.ts'
import { Topics } from '../../../src/agent/state/catalog/tables/topics.ts'
import { SealedStore } from '../../../src/agent/state/store/sealed-store.ts'
import { type Clock, systemClock } from '../../../src/lib/clock.ts'
import { MeshError } from '../../../src/lib/errors.ts'
import { type Logger, silentLogger } from '../../../src/lib/log.ts'
import { AclPolicy, AclToken } from '../../../src/mesh/acl/records.ts'
import type { AclSettings } from '../../../src/mesh/acl/settings.ts'
import { type AgentPartsOptions, agentParts, type TestAgent } from '../../support/scenes/agent-parts.ts'
import { ClusterClock } from '../../../src/lib/time/cluster-clock.ts'

export const root = '6f1c9a36-0b0e-4f0b-8c57-0a9d3a0c7e11'

/** A ServerLink without sockets. Each call takes a turn of the event loop. */
export class DirectLink implements ServerLink {
  readonly #calls: Record<string, NodeCall>
  readonly #listeners = new Set<() => void>()
  readonly #from: JoinedNode = { id: 'n-1', name: 'web-1', address: '127.0.0.1' }
  #gone = new AbortController()
  isUp = true
  lastHeardMs: number | undefined
  /** Paths of the calls so far. */
  readonly made: string[] = []
  /** Bodies of the calls that wait for an answer. */
  readonly waiting = new Set<string>()

  constructor(calls: Record<string, NodeCall>) {
    this.#calls = calls
  }

  onChange(listener: () => void): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  set(isUp: boolean): void {
    this.isUp = isUp
    if (isUp) this.#gone = new AbortController()
    else this.#gone.abort()
    for (const listener of this.#listeners) listener()
  }

  async call(path: string, body: Uint8Array, options: { signal?: AbortSignal } = {}): Promise<Buffer> {
    await new Promise(resolve => setImmediate(resolve))
    this.made.push(path)
    const unavailable = () => new MeshError('unavailable', 'no server answers')
    const ended = AbortSignal.any([this.#gone.signal, ...(options.signal ? [options.signal] : [])])
    if (ended.aborted) throw unavailable()
    const broken = new Promise<never>((_, reject) => ended.addEventListener('abort', () => reject(unavailable()), { once: true }))
    const text = Buffer.from(body).toString()
    this.waiting.add(text)
    try {
      return Buffer.from(await Promise.race([this.#calls[path]!(Buffer.from(body), this.#from, ended), broken]))
    } finally {
      this.waiting.delete(text)
    }
  }

  tunnel(): never {
    throw new MeshError('unsupported', 'requests are not relayed here')
  }
}

export interface AccessScene {
  server: TestAgent
  link: DirectLink
  access: ClientAccess
  /** Data directory of the agent on the other host. */
  dir: string
  url: string
  /** Creates a token with these rules. */
  token: (rules: string) => Promise<{ accessorId: string; secretId: string }>
  request: (path: string, secret?: string, method?: string, body?: unknown) => Promise<{ status: number; text: string }>
}

export interface AccessSceneOptions {
  server?: AgentPartsOptions
  keptTokens?: TokenCache
  remote?: Partial<AclSettings['remote']>
  tokens?: AclSettings['tokens']
  clock?: Clock
  logger?: Logger
  /** Default: the calls of the server without a connection. */
  linkTo?: (calls: Record<string, NodeCall>, server: TestAgent) => Promise<ServerLink>
}

export async function accessScene(t: Test, options: AccessSceneOptions = {}): Promise<AccessScene> {
  const { clock = systemClock, logger = silentLogger() } = options
  const server = await agentParts({ grpc: false, acl: { tokens: { initialManagement: root } }, ...options.server })
  t.teardown(() => server.close())
  const { acl, tables } = server.parts
  const calls = accessCalls(acl, tables, options.server?.clock ?? clock)
  const link = new DirectLink(calls)
  const other = await agentParts({ grpc: false, nodeName: 'web-1', nodeId: '1c652b4a-205d-67c9-7aee-11a8075af0f7', logger })
  t.teardown(() => other.close())
  const settings: AclSettings = {
    ...other.config.acl,
    tokens: options.tokens ?? {},
    remote: { ttlMs: 30_000, downPolicy: 'extend-cache', ...options.remote },
  }
  const { store } = other
  if (!(store instanceof SealedStore)) throw new Error('the store of an agent is sealed')
  const access = new ClientAccess({
    link: (await options.linkTo?.(calls, server)) ?? link,
    store,
    kept: new KeptClusterAcl(new Topics()),
    keptTokens: options.keptTokens,
    settings,
    dataDir: other.dir,
    node: 'web-1',
    clock,
    clusterClock: new ClusterClock(clock),
    logger,
  })
  t.teardown(() => access.close())
  await access.start()
  const api = await startHttpServer({
    listen: { host: '127.0.0.1', port: 0 },
    agent: { ...other.parts, acl: access, resolver: access.resolver, defaultToken: () => access.agentTokens.get('default') },
    logger,
  })
  t.teardown(() => api.close())
  const url = `http://127.0.0.1:${api.port}`
  return {
    server,
    link,
    access,
    dir: other.dir,
    url,
    async token(rules) {
      const policy = await acl.policies.writePolicy(AclPolicy.parse({ name: `p-${randomUUID()}`, rules }))
      return acl.tokens.create(AclToken.parse({ policies: [{ id: policy.id }] }))
    },
    async request(path, secret = '', method = 'GET', body) {
      const headers: Record<string, string> = secret === '' ? {} : { 'X-Consul-Token': secret }
      const answer = await fetch(`${url}${path}`, { method, headers, ...(body !== undefined && { body: JSON.stringify(body) }) })
      return { status: answer.status, text: await answer.text() }
    },
  }
}
