/**
 * The connection to etcd, which uses one member at a time. After a call without a response, all members are probed, starting with the
 * current one, and the first that responds is used from then on. A call is never retried here, unless it was refused before it had any
 * effect.
 */
import { Metadata, status, type ClientDuplexStream, type ServiceError } from '@grpc/grpc-js'
import { pause } from '../../../../lib/time/abort.ts'
import type { Clock } from '../../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { etcdApi, type Method } from '../../../../wire/grpc/etcd-api.ts'
import { AnswerTimes } from './answer-times.ts'
import { reasonOf, Refusal, Unreachable } from './errors.ts'
import { Member, parseEndpoint, type Endpoint, type TlsMaterial } from './member.ts'

export interface ConnectionOptions extends TlsMaterial {
  /** Replaces `ca`, `cert` and `key`. It is called for each new connection, so that renewed files are used. */
  tls?: (() => TlsMaterial) | undefined
  /** `http://HOST:PORT` or `https://HOST:PORT`. */
  endpoints: readonly string[]
  username?: string | undefined
  password?: string | undefined
  logger: Logger
}

/** Delay between the first probes of successive members. */
const headStartMs = 150
/** Timeout of one probe. A probe is lost if its member has no leader yet, so it is repeated after `againMs`, and any response counts. */
const probeMs = 2000
const againMs = 150
/** If no member responds within this time, the selection fails, and the next call starts a new one. */
const choiceMs = 3000
const loginMs = 2000

export class Connection {
  readonly #options: ConnectionOptions & { clock: Clock }
  #endpoints: readonly Endpoint[]
  #member: Member | undefined
  #choosing: Promise<Member> | undefined
  /** The authentication token. The promise resolves to undefined if etcd has authentication disabled. */
  #token: Promise<string | undefined> | undefined
  readonly #times = new AnswerTimes()
  /** Endpoints that are not used as long as another one answers. */
  #avoided: readonly string[] = []
  #isOpenToAll = false
  #closed = false

  constructor(options: ConnectionOptions & { clock: Clock }) {
    this.#options = options
    this.#endpoints = this.#parsed()
    if (this.#endpoints.length === 0) throw new MeshError('bad-request', 'no endpoint of etcd is given; name at least one')
  }

  /** An opaque handle of the member that the next call goes to; undefined while one is being selected. */
  get member(): object | undefined {
    return this.#choosing ? undefined : this.#member
  }

  avoid(urls: readonly string[]): void {
    this.#avoided = urls
    if (!this.#member || !urls.includes(this.#member.endpoint.url)) return
    this.#member.close()
    this.#member = undefined
  }

  /**
   * Fails with a `Refusal` if etcd refused the call. After any other error, the call may have taken effect. The timeout grows if etcd is
   * slow.
   */
  async call<Req, Res>(method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res> {
    const member = await this.#used()
    try {
      return await this.#withToken(member, async metadata => {
        const start = this.#options.clock.monotonicMs()
        const answer = await member.call(method, request, metadata, this.#times.limit(timeoutMs))
        this.#times.answered(this.#options.clock.monotonicMs() - start)
        return answer
      })
    } catch (error) {
      if (!(error instanceof Refusal)) {
        this.#times.missed()
        this.#doubt(member, error)
      }
      throw error
    }
  }

  /** Opens a bidirectional stream. It ends when the connection switches to another member, or after `timeoutMs`. */
  async open<Req, Res>(method: Method<Req, Res>, timeoutMs = Infinity): Promise<ClientDuplexStream<Req, Res>> {
    const member = await this.#used()
    const stream = member.open(method, await this.#metadata(member), timeoutMs)
    // Only this process cancels streams, so a cancellation says nothing about the member.
    stream.once('error', (error: ServiceError) => error.code !== status.CANCELLED && this.#doubt(member, error))
    return stream
  }

  /** Makes one call to this address, regardless of the member in use. */
  async callAt<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res> {
    return this.#withMemberAt(url, member => this.#withToken(member, metadata => member.call(method, request, metadata, timeoutMs)))
  }

  /** Like `callAt`, but logs in separately, because the address may belong to another cluster. */
  async callStranger<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res> {
    const { username: name, password = '' } = this.#options
    return this.#withMemberAt(url, async member => {
      const metadata = new Metadata()
      const token = name === undefined ? undefined : await this.#logIn(member, name, password)
      if (token !== undefined) metadata.set('token', token)
      return member.call(method, request, metadata, timeoutMs)
    })
  }

  /**
   * Like `callAt`, but without a login: an etcd without authentication does not answer a call with the token of another cluster. Returns
   * undefined if no user is configured.
   */
  async callAnonymously<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res | undefined> {
    if (this.#options.username === undefined) return undefined
    return this.#withMemberAt(url, member => member.call(method, request, new Metadata(), timeoutMs))
  }

  /** Runs `work` on a new connection to this address, and closes the connection afterwards. */
  async #withMemberAt<T>(url: string, work: (member: Member) => Promise<T>): Promise<T> {
    const member = new Member(parseEndpoint(url, this.#options.tls?.() ?? this.#options))
    try {
      return await work(member)
    } finally {
      member.close()
    }
  }

  close(): void {
    this.#closed = true
    this.#member?.close()
    this.#member = undefined
  }

  #parsed(): Endpoint[] {
    const { endpoints, tls } = this.#options
    const material = tls?.() ?? this.#options
    return endpoints.map(endpoint => parseEndpoint(endpoint, material))
  }

  #readAgain(): void {
    if (!this.#options.tls) return
    try {
      this.#endpoints = this.#parsed()
    } catch (error) {
      // The files may be in the middle of an update. The next selection of a member reads them again.
      this.#options.logger.warn({ error: messageOf(error) }, 'the certificate files for etcd cannot be used; using the previous ones')
    }
  }

  #used(): Promise<Member> | Member {
    if (this.#closed) throw new MeshError('unavailable', 'the store in etcd is closed; start the agent again')
    return this.#choosing ?? this.#member ?? this.#choose()
  }

  #doubt(member: Member, error: unknown): void {
    if (this.#member !== member || this.#choosing || this.#closed) return
    this.#options.logger.debug({ endpoint: member.endpoint.url, error: reasonOf(error) }, 'no answer from etcd; asking all its members')
    this.#choose().catch(() => {})
  }

  #choose(): Promise<Member> {
    this.#choosing = this.#firstToAnswer().finally(() => (this.#choosing = undefined))
    return this.#choosing
  }

  async #firstToAnswer(): Promise<Member> {
    const { clock } = this.#options
    const current = this.#member
    // Probe the current connection first, then new connections, starting with the next member. The current member gets a new connection,
    // too, because only its old one may be broken.
    this.#readAgain()
    const next = this.#endpoints.findIndex(each => each.url === current?.endpoint.url) + 1
    const others = [...this.#endpoints.slice(next), ...this.#endpoints.slice(0, next)].filter(each => !this.#avoided.includes(each.url))
    const candidates = [...(current ? [current] : []), ...others.map(each => new Member(each))]
    const reasons = new Map(others.map(({ url }) => [url, 'no answer']))
    const over = new AbortController()
    const ask = async (member: Member, at: number, answered: (member: Member) => void, failed: () => void): Promise<void> => {
      await pause(clock, at * this.#times.limit(headStartMs))
      for (let waitMs = againMs; !over.signal.aborted; await pause(clock, waitMs), waitMs *= 1.5) {
        member.probe(probeMs).then(
          () => answered(member),
          error => {
            if (over.signal.aborted) return
            reasons.set(member.endpoint.url, reasonOf(error))
            if (new Unreachable(reasons).isHopeless) failed()
          },
        )
      }
    }
    try {
      const chosen = await new Promise<Member>((resolve, reject) => {
        const fail = () => reject(new Unreachable(reasons))
        candidates.forEach((member, at) => void ask(member, at, resolve, fail))
        clock.after(choiceMs, fail)
      })
      if (this.#closed) throw new MeshError('unavailable', 'the store in etcd is closed; start the agent again')
      if (current && chosen !== current) {
        this.#options.logger.info({ from: current.endpoint.url, to: chosen.endpoint.url }, 'using another member of etcd')
      }
      this.#member = chosen
      // A member that was started again does not know the token, and would end the watch without saying why.
      this.#token = undefined
      return chosen
    } catch (error) {
      this.#member = undefined
      this.#avoided = []
      throw error
    } finally {
      over.abort()
      for (const each of candidates) if (each !== this.#member) each.close()
    }
  }

  /**
   * Makes a call with the authentication token. If the member rejects the token, the call had no effect, so it is retried after a new
   * login. Tokens expire after minutes without use, and a member that restarts forgets them.
   */
  async #withToken<Res>(member: Member, call: (metadata: Metadata) => Promise<Res>): Promise<Res> {
    const metadata = await this.#metadata(member)
    const token = this.#token
    try {
      return await call(metadata)
    } catch (error) {
      if (!(error instanceof Refusal) || this.#options.username === undefined) throw error
      // Without a token, etcd uses the name in the client certificate as the user. So if a call without a token is denied, authentication
      // was just enabled, and a login is needed.
      const isUnnamed = error.isDenied && metadata.get('token').length === 0
      if (!error.isTokenInvalid && !isUnnamed) throw error
      if (this.#token === token) this.#token = undefined
      return call(await this.#metadata(member))
    }
  }

  async #metadata(member: Member): Promise<Metadata> {
    const metadata = new Metadata()
    const { username: name, password = '' } = this.#options
    if (name === undefined) return metadata
    this.#token ??= this.#logIn(member, name, password)
    try {
      const token = await this.#token
      if (token !== undefined) metadata.set('token', token)
    } catch (error) {
      this.#token = undefined
      throw error
    }
    return metadata
  }

  /**
   * Returns a token, or undefined if etcd has authentication disabled. A user can thus be configured first, and authentication enabled
   * without an outage.
   */
  async #logIn(member: Member, name: string, password: string): Promise<string | undefined> {
    try {
      return (await member.call(etcdApi.authenticate, { name, password }, new Metadata(), loginMs)).token
    } catch (error) {
      if (!(error instanceof Refusal && error.message.includes('authentication is not enabled'))) throw error
      if (!this.#isOpenToAll)
        this.#options.logger.warn('etcd does not require authentication, although a user is set: whoever reaches it can change everything')
      this.#isOpenToAll = true
      return undefined
    }
  }
}
