/**
 * The client of the agent's HTTP API for commands, over TCP, TLS or a unix socket. Each request has its own connection. Errors have Consul's
 * text and the next step, and never contain a token.
 */
import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { unescape } from 'node:querystring'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { messageOf, errorDetailHeader, readErrorHeaders } from '../lib/errors.ts'
import { readLimited } from '../lib/net/read-limited.ts'
import { adviceOf } from '../lib/text/advice.ts'
import { visible } from '../lib/text/escaped-text.ts'
import { UserError } from '../lib/user-error.ts'
import type { UserStreams } from '../lib/host/user-input.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import { claimHeaders } from '../wire/views/audit.ts'
import type { Method, RequestPath, RequestOf, ResponseOf } from '../wire/api/api.ts'
import { isForHttps, needsHttps, unreachable, AnswerError } from './errors.ts'
import { awaitOwnAgent } from './default-agent.ts'
import { failureCode } from './next-steps.ts'
import { requestAgent } from './request.ts'
import { fromEnvironment, namedPartition, targetOf, tokenOf, type HttpFlags, type Target, type Environment } from './settings.ts'
import { readToken, currentToken } from './token.ts'

export interface Call<Body = unknown> {
  query?: Record<string, string | number | readonly string[] | undefined>
  /** The request body. A Buffer is sent unchanged, and anything else as JSON. */
  body?: Body
  signal?: AbortSignal | undefined
  /** Replaces the client's timeout; 0 for none. */
  timeoutMs?: number | undefined
}

/** A response body that `AgentClient.parse` can turn into `Json`, if the status is 200. The member does not exist at run time. */
export type JsonBytes<Json> = Buffer & { readonly parsed?: Json }

export interface Answer<Json = unknown> {
  status: number
  headers: IncomingHttpHeaders
  body: JsonBytes<Json>
}

/** Advice on how to pass a token to a command. */
export const giveToken = 'add --token-file FILE, or set CONSUL_HTTP_TOKEN_FILE'

const maxAnswerBytes = 256 * 1024 * 1024
/** Endpoints that are the same for all partitions, so requests to them name no partition. */
const clusterPath = /^\/v1\/(?:agent\/self|acl\/(?:mode|token\/self)|catalog\/datacenters|connect\/ca\/roots|partitions)$/

export class AgentClient {
  /**
   * The partition from the flag or the environment. If it is undefined, the agent uses the ACL token's partition, or else the agent's own.
   */
  readonly partition: string | undefined
  /** The values of `X-Isthmus-Access` in all responses so far, including those of clients from `inPartition` (wire/sharing/access-report.ts). */
  accessHeaders: string[] = []
  readonly #flags: HttpFlags
  readonly #context: Environment
  #target!: Target
  #token: string | undefined
  /** Path of the token file. A proxy rereads it, because the token may be replaced while the proxy runs. */
  #tokenFile: string | undefined
  /**
   * The agent's address and credentials, as given to proxies. Proxies read this object for each request, so it is updated in place if the
   * agent is found later.
   */
  #endpoint: AgentAddress | undefined
  #hasAnswer = false
  #isAwaiting = false
  /** `user:password` for a proxy in front of the agent (CONSUL_HTTP_AUTH). */
  readonly #auth: string | undefined
  readonly #query: Record<string, string | undefined>
  readonly #timeoutMs: number
  #wasFiltered = false
  /** True once the agent has refused `?partition=default`, as Consul's community edition does. */
  #lacksPartitions = false

  /** `timeoutMs`: the longest time without data in a request or response. */
  constructor(flags: HttpFlags, context: Environment, timeoutMs = 60_000) {
    this.#flags = flags
    this.#context = context
    this.#timeoutMs = timeoutMs
    this.partition = namedPartition(flags.partition, context)
    this.#aimAt(flags)
    this.#auth = fromEnvironment(context, 'HTTP_AUTH')
    this.#query = { dc: flags.datacenter, stale: flags.stale ? '' : undefined }
  }

  get address(): string {
    return this.#target.shown
  }

  get token(): string | undefined {
    return currentToken(this.#presentEndpoint())
  }

  get hasToken(): boolean {
    return Boolean(this.token)
  }

  /** Whether any response reported that ACLs filtered its results. */
  get wasFiltered(): boolean {
    return this.#wasFiltered
  }

  /** Address and credentials for a proxy of this agent. */
  get endpoint(): AgentAddress {
    this.#awaitAgent()
    return (this.#endpoint ??= this.#presentEndpoint())
  }

  #presentEndpoint(): AgentAddress {
    const { shown, tls } = this.#target
    const token = this.#tokenFile ? { tokenFile: this.#tokenFile } : { token: this.#token }
    // Omit `default`, because an agent that does not support partitions would refuse a proxy that names it.
    const partition = this.partition === defaultPartition ? undefined : this.partition
    return { url: shown, ...token, ...(tls && { tls }), ...(partition && { partition }), ...(this.#auth && { basicAuth: this.#auth }) }
  }

  #aimAt(flags: HttpFlags): void {
    this.#target = targetOf(flags, this.#context)
    const { token, file } = tokenOf(flags, this.#context)
    this.#tokenFile = file ?? (token === undefined ? this.#target.ownTokenFile : undefined)
    this.#token = token
    // Read the token file now, so that an unreadable file fails early.
    if (this.#tokenFile !== undefined) readToken(this.#tokenFile)
    if (this.#endpoint) Object.assign(this.#endpoint, this.#presentEndpoint())
  }

  /**
   * Waits in the background for this user's agent with `secure = true` to start, and then points this client at it. The wait ends when any
   * request gets a response, so that a client never switches from one agent to another.
   */
  #awaitAgent(): void {
    const needsNothing = this.#target.authority !== undefined && this.hasToken
    if (this.#hasAnswer || this.#isAwaiting || needsNothing) return
    this.#isAwaiting = true
    awaitOwnAgent(this.#flags, this.#context, () => this.#hasAnswer)
      .then(flags => flags && !this.#hasAnswer && this.#aimAt(flags))
      // Reading the agent's files can fail while one of them is being replaced. The next failed request starts the wait again.
      .catch(() => (this.#isAwaiting = false))
  }

  /** Returns a client that talks to the same agent, but in `partition`. */
  inPartition(partition: string): AgentClient {
    if (partition === this.partition) return this
    return Object.assign(new AgentClient({ ...this.#flags, partition }, this.#context, this.#timeoutMs), {
      accessHeaders: this.accessHeaders,
    })
  }

  /** Returns responses with a status below 300 or in `also`. Throws for all others. */
  call<M extends Method, Path extends RequestPath<M>>(
    method: M,
    path: Path,
    call?: Call<RequestOf<M, Path>>,
    also?: number[],
  ): Promise<Answer<ResponseOf<M, Path>>>
  call(method: Method, path: string, call?: Call, also?: number[]): Promise<Answer> {
    return this.request(method, path, call, also)
  }

  /** Like `call`, for a path that is not known at compile time. */
  async request(method: string, path: string, call: Call = {}, also: number[] = []): Promise<Answer> {
    const answer = await this.#exchange(method, path, call)
    if (isForHttps(answer.status, answer.body)) throw needsHttps(this.#target)
    if (answer.headers['x-consul-results-filtered-by-acls'] === 'true') this.#wasFiltered = true
    this.accessHeaders.push(...[answer.headers['x-isthmus-access'] ?? []].flat())
    if (answer.status >= 300 && (!also.includes(answer.status) || isUnknownPath(answer))) throw this.#unexpected(answer, path)
    return answer
  }

  async json<M extends Method, Path extends RequestPath<M>>(
    method: M,
    path: Path,
    call?: Call<RequestOf<M, Path>>,
  ): Promise<ResponseOf<M, Path>> {
    return this.parse((await this.call(method, path, call)).body)
  }

  /** Passes a response to `write` as it arrives, without an idle timeout. Returns when it ends or `call.signal` is aborted. */
  async stream(method: 'GET', path: RequestPath<'GET'>, call: Call, write: (chunk: Buffer) => void): Promise<void> {
    const answer = await this.#exchange(method, path, call, write).catch((error: unknown) => {
      if (!call.signal?.aborted) throw error
    })
    if (answer && answer.status >= 300) throw this.#unexpected(answer, path)
  }

  /** Parses a response body as JSON. A body that is not JSON means that the server at this address is not an agent. */
  parse<Json = unknown>(body: JsonBytes<Json>): NoInfer<Json> {
    try {
      return JSON.parse(body.toString()) as Json
    } catch (error) {
      throw new UserError(
        `${this.#target.shown} did not answer in JSON (${messageOf(error)}); check that --http-addr is the HTTP address of an agent`,
      )
    }
  }

  #unexpected(answer: Answer, path: string): UserError {
    if (path.startsWith('/v1/isthmus/') && isUnknownPath(answer)) {
      return new AnswerError(`${this.#target.shown} is not an isthmus agent, and this command needs one: it does not know ${path}`, 404)
    }
    if (this.partition !== undefined && refusesPartitions(answer))
      return new UserError(`${this.#target.shown} has no admin partitions; upgrade it, or leave out --partition and CONSUL_PARTITION`)
    const body = answer.body.toString().trim()
    const { reason: sent, command, commands } = readErrorHeaders(answer.headers)
    const detail = answer.headers[errorDetailHeader.toLowerCase()]?.toString()
    const reason = failureCode(sent, body)
    const next = !this.hasToken && reason === 'token-required' ? `\nTo give a token, ${giveToken}.` : ''
    // Scripts look for Consul's wording only in the errors of Consul's routes.
    const text = sent && path.startsWith('/v1/isthmus/') ? body : `Unexpected response code: ${answer.status} (${body})`
    const message = adviceOf({ Advice: text + next, Command: command, Commands: commands })
    return new AnswerError(message, answer.status, body, { reason, command, detail: detail && visible(unescape(detail)) })
  }

  /** If `write` is given, it receives the body of a successful response, and the body is not returned. */
  async #exchange(method: string, path: string, call: Call, write?: (chunk: Buffer) => void): Promise<Answer> {
    const partition = this.#lacksPartitions || clusterPath.test(path) ? undefined : this.partition
    const answer = await this.#send(method, path, { ...call, query: { partition, ...call.query } }, write)
    if (partition !== defaultPartition || !refusesPartitions(answer)) return answer
    this.#lacksPartitions = true
    return this.#send(method, path, call, write)
  }

  #send(method: string, path: string, call: Call, write?: (chunk: Buffer) => void): Promise<Answer> {
    const { shown } = this.#target
    const query = new URLSearchParams()
    for (const [name, value] of Object.entries({ ...this.#query, ...call.query })) {
      for (const each of Array.isArray(value) ? (value as readonly string[]) : [value])
        if (each !== undefined) query.append(name, String(each))
    }
    const target = query.size === 0 ? path : `${path}?${query.toString()}`
    const payload = call.body === undefined ? undefined : Buffer.isBuffer(call.body) ? call.body : Buffer.from(JSON.stringify(call.body))
    const headers: Record<string, string | number> = { connection: 'close', 'user-agent': 'isthmus' }
    if (method !== 'GET') Object.assign(headers, claimHeaders({ claimedUser: this.#context.env['SUDO_USER'] }))
    if (payload) headers['content-length'] = payload.length
    if (payload && !Buffer.isBuffer(call.body)) headers['content-type'] = 'application/json'
    return new Promise((resolve, reject) => {
      const fail = (error: unknown) => {
        this.#awaitAgent()
        reject(unreachable(method, `${shown}${target}`, this.#target, error))
      }
      const outgoing = requestAgent(this.#presentEndpoint(), {
        method,
        path: target,
        headers,
        signal: call.signal,
        timeout: call.timeoutMs ?? this.#timeoutMs,
      })
      outgoing.on('response', incoming => {
        this.#hasAnswer = true
        const status = incoming.statusCode ?? 0
        const take = write && status < 300 ? forward(incoming, write) : readLimited(incoming, maxAnswerBytes)
        take.then(body => resolve({ status, headers: incoming.headers, body }), fail)
      })
      outgoing.on('timeout', () => outgoing.destroy(new Error(`no answer within ${this.#timeoutMs / 1000}s`)))
      outgoing.on('error', fail)
      outgoing.end(payload)
    })
  }
}

/** True if the agent does not have the endpoint. A missing resource also gets a 404, but with a different body. */
function isUnknownPath({ status, body }: Answer): boolean {
  return status === 404 && body.toString('latin1', 0, 64).startsWith('Invalid URL path')
}

function refusesPartitions({ status, body }: Answer): boolean {
  return status === 400 && body.includes('Partitions are a Consul Enterprise feature')
}

async function forward(incoming: IncomingMessage, write: (chunk: Buffer) => void): Promise<Buffer> {
  incoming.socket.setTimeout(0)
  for await (const chunk of incoming as AsyncIterable<Buffer>) write(chunk)
  return Buffer.alloc(0)
}

/** If the response lists settings of the request that have no effect, writes that warning to stderr. */
export function warnOf(
  { headers }: Pick<Answer, 'headers'>,
  label: string,
  context: Pick<UserStreams, 'stderr'>,
  edit = (note: string) => note,
): void {
  const note = headers['x-isthmus-note']
  if (note !== undefined) context.stderr.write(`${label}: ${edit([note].flat().join('; '))}\n`)
}
