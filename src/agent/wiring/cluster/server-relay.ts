/**
 * Queries the other servers of the cluster for their in-memory state, and forwards to the leader the requests that only the leader can
 * answer. If a new leader is elected meanwhile, a request is retried at the new leader, provided that a retry is safe.
 */
import { setMaxListeners } from 'node:events'
import { request as sendRequest, type IncomingMessage } from 'node:http'
import { hostPort } from '../../../lib/net/address.ts'
import { ChangeSignal } from '../../lib/change-signal.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { serverApi } from '../../../wire/cluster/server-link.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { forwarded, hasToken } from '../../client/relay/relay.ts'
import {
  askedNodeHeader,
  fromHeader,
  noLeader,
  notLeadingHeader,
  type OtherServers,
  type PassedOn,
  type Readable,
} from '../../apis/http/other-servers.ts'
import type { Reply } from '../../apis/http/reply.ts'
import type { ServerLink, ServerLinks } from './server-links.ts'
import { serversTopic, type ServerRecord } from '../../nodes/servers/server-table.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import { sharedLeaseMs } from '../../state/store/leader-election.ts'

export interface ServerRelayOptions {
  servers: Servers
  links: Pick<ServerLinks, 'to'>
  tables: Pick<Tables, 'subscribe'>
  /** Returns the agent's default ACL token; empty if it has none. */
  defaultToken: () => string
  clock: Clock
  logger: Logger
}

/** How long requests wait for a leader, like Consul's `rpc_hold_timeout`. */
const holdMs = 7000
/** How long requests wait if the leader is unreachable. This is longer, because its lease must expire before an election. */
const electionMs = sharedLeaseMs + 4000
/**
 * Polling interval while waiting for a leader. Polling is needed because a newly elected server may not know yet that it is the leader, and
 * sends no event when it finds out.
 */
const retryMs = 100
const askMs = 1000
/** An unreachable leader is reported as a problem only after this time, which is long enough for a stopped leader to be replaced. */
const unreachedMs = 5000
/** Headers that are generated again for the request to the leader. */
const ownHeaders = new Set(['content-length', askedNodeHeader.toLowerCase(), fromHeader.toLowerCase()])

export class ServerRelay implements OtherServers {
  readonly #options: ServerRelayOptions
  readonly #subscription: { close(): void }
  readonly #changed: ChangeSignal
  /** The current leader, and the signal that aborts reads forwarded to it when another is elected. */
  #term: { leader: string; ended: AbortController } | undefined
  /** The leader, and since when it has been unreachable, in monotonic ms. */
  #unreached: { leader: string; sinceMs: number } | undefined
  /** The link to the leader. */
  #link: ServerLink | undefined
  #closed = false

  constructor(options: ServerRelayOptions) {
    this.#options = options
    this.#changed = new ChangeSignal(options.clock)
    this.#subscription = options.tables.subscribe(
      () => [serversTopic],
      () => {
        if (this.#term && this.#term.leader !== options.servers.leader?.id) {
          this.#term.ended.abort()
          this.#term = undefined
        }
        this.#changed.tell()
      },
    )
  }

  async answerOfLeader(passed: PassedOn): Promise<Reply | undefined> {
    const { servers, clock } = this.#options
    const beganMs = clock.monotonicMs()
    let untilMs = beganMs + holdMs
    while (!this.#closed && !passed.signal.aborted) {
      if (servers.isLeading) return undefined
      const { leader, own } = servers
      const link =
        leader && leader.id !== own.id ? await this.#connected(leader, Math.min(askMs, untilMs - clock.monotonicMs())) : undefined
      const askedMs = clock.monotonicMs()
      const reply = link && (await this.#askLeader(link, leader!.id, passed))
      if (reply) return reply
      const nowMs = clock.monotonicMs()
      // A blocking query that was interrupted may wait another `holdMs` for a leader.
      if (passed.request.method === 'GET' && nowMs - askedMs > holdMs) untilMs = nowMs + holdMs
      if (leader && !link) untilMs = Math.max(untilMs, beganMs + electionMs)
      if (nowMs >= untilMs) break
      await this.#changed.within(Math.min(retryMs, untilMs - nowMs))
    }
    throw noLeader(passed.signal.aborted ? undefined : await this.#whyNoAnswer())
  }

  async #whyNoAnswer(): Promise<string | undefined> {
    const { leader, isLeading } = this.#options.servers
    if (!leader || isLeading) return undefined
    const link = await this.#connected(leader, 0)
    if (!link) return unreachedText(leader)
    try {
      await link.connection.call(serverApi.state, Buffer.from('{}'), { timeoutMs: askMs })
      return undefined
    } catch (error) {
      if (!(error instanceof MeshError && error.code === 'unauthorized')) return unreachedText(leader)
      const next = /NOT_YET_VALID|EXPIRED/.test(error.message) ? 'compare the clocks of both' : 'read its log'
      return `the leading server ${leader.node} refuses this one: ${error.message}; ${next}`
    }
  }

  leaderProblem(): string | undefined {
    const { servers, links, clock } = this.#options
    const { leader } = servers
    if (this.#closed || servers.isLeading || !leader || leader.nodePort === 0) return void (this.#unreached = undefined)
    void links.to(leader).then(link => (this.#link = link))
    const nowMs = clock.monotonicMs()
    if (this.#link?.connection.isUp || this.#unreached?.leader !== leader.id) this.#unreached = { leader: leader.id, sinceMs: nowMs }
    return nowMs - this.#unreached.sinceMs < unreachedMs ? undefined : unreachedText(leader)
  }

  async ask<T>(path: string, schema: Readable<T>, body: object = {}): Promise<Map<string, T>> {
    const { servers, logger } = this.#options
    const found = new Map<string, T>()
    const sent = Buffer.from(JSON.stringify(body))
    const askOne = async (server: ServerRecord) => {
      try {
        const link = await this.#connected(server, askMs)
        if (link) found.set(server.id, schema.parse(JSON.parse((await link.connection.call(path, sent, { timeoutMs: askMs })).toString())))
      } catch (error) {
        logger.warn({ server: server.node, error: messageOf(error) }, 'failed to get the status of another server')
      }
    }
    await Promise.all(
      servers
        .list()
        .value.filter(({ id }) => id !== servers.own.id)
        .map(askOne),
    )
    return found
  }

  /** Calls a `serverApi` path on the leader, which must be another server. */
  async callLeader<T>(path: string, schema: Readable<T>, body: object, timeoutMs: number): Promise<T> {
    const { leader, own } = this.#options.servers
    if (!leader || leader.id === own.id) throw noLeader()
    const link = await this.#connected(leader, askMs)
    if (!link) throw new MeshError('unavailable', unreachedText(leader))
    return schema.parse(JSON.parse((await link.connection.call(path, Buffer.from(JSON.stringify(body)), { timeoutMs })).toString()))
  }

  close(): void {
    this.#closed = true
    this.#subscription.close()
    this.#term?.ended.abort()
    this.#changed.tell()
  }

  /** Returns a connected link to the server, or undefined if there is none within `timeoutMs`. */
  async #connected(server: ServerRecord, timeoutMs: number): Promise<ServerLink | undefined> {
    const late = this.#after(timeoutMs)
    const link = await Promise.race([this.#options.links.to(server), late])
    if (link && !link.connection.isUp) await Promise.race([link.opened, late])
    return link?.connection.isUp ? link : undefined
  }

  /**
   * Forwards a request. Returns undefined if it must be retried: the server is no longer the leader, or the connection broke and a retry is
   * safe.
   */
  async #askLeader(link: ServerLink, leader: string, passed: PassedOn): Promise<Reply | undefined> {
    const answer = await this.#send(link, leader, passed)
    if (!answer) return undefined
    if (answer.headers[notLeadingHeader.toLowerCase()] !== undefined) return void answer.resume()
    const kept = forwarded(answer.rawHeaders)
    const headers = Object.fromEntries(Array.from({ length: kept.length / 2 }, (_, i) => [kept[2 * i]!, kept[2 * i + 1]!]))
    return { kind: 'passed-on', status: answer.statusCode!, headers, body: answer }
  }

  async #send(link: ServerLink, leader: string, passed: PassedOn): Promise<IncomingMessage | undefined> {
    const { request, body, askedNode, from, signal: gone } = passed
    const { method, url: path } = request
    const headers = forwarded(request.rawHeaders).filter((_, i, all) => !ownHeaders.has(all[i - (i % 2)]!.toLowerCase()))
    headers.push(askedNodeHeader, encodeURIComponent(askedNode), fromHeader, encodeURIComponent(from))
    if (request.headers.host === undefined) headers.push('Host', 'localhost')
    if (body.length > 0) headers.push('Content-Length', String(body.length))
    const token = this.#options.defaultToken()
    if (token !== '' && !hasToken(request)) headers.push('X-Consul-Token', token)
    const end = new AbortController()
    const stop = () => end.abort()
    const term = method === 'GET' ? this.#termOf(leader) : undefined
    gone.addEventListener('abort', stop, { once: true })
    term?.addEventListener('abort', stop, { once: true })
    try {
      return await new Promise<IncomingMessage>((resolve, reject) => {
        const sent = sendRequest({ agent: link.tunnels, method, path, headers, signal: end.signal }, resolve)
        sent.once('error', reject)
        sent.once('close', () => gone.removeEventListener('abort', stop))
        sent.end(body)
      })
    } catch (error) {
      gone.removeEventListener('abort', stop)
      if (method !== 'POST' || gone.aborted) return undefined
      const text = `the leading server did not answer, and may have applied the request: ${messageOf(error)}; check before you retry`
      throw new MeshError('invalid', text, { cause: error })
    } finally {
      term?.removeEventListener('abort', stop)
    }
  }

  #termOf(leader: string): AbortSignal {
    if (this.#term?.leader !== leader) {
      this.#term?.ended.abort()
      this.#term = { leader, ended: new AbortController() }
      setMaxListeners(0, this.#term.ended.signal)
    }
    return this.#term.ended.signal
  }

  #after(ms: number): Promise<undefined> {
    return new Promise(resolve => this.#options.clock.after(ms, () => resolve(undefined)))
  }
}

function unreachedText({ node, address, nodePort }: ServerRecord): string {
  return `the leading server ${node} does not answer this one at ${hostPort(address, nodePort)}; it is down, or this port is not open between all servers`
}
