/**
 * The connection to etcd, at one member at a time. After a call without an answer, all members are asked whether they can answer, the one in use first,
 * and the first that can is used from then on. A call is never repeated here, unless it was refused before it had any effect.
 */
import { Metadata, status, type ClientDuplexStream, type ServiceError } from '@grpc/grpc-js'
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { etcdApi, type Method } from '../../../wire/etcd-api.ts'
import { AnswerTimes } from './answer-times.ts'
import { reasonOf, Refusal, Unreachable } from './errors.ts'
import { Member, parseEndpoint, type Endpoint, type TlsMaterial } from './member.ts'

export interface ConnectionOptions extends TlsMaterial {
  /** Instead of `ca`, `cert` and `key`: read again for each new connection, so that renewed files are used. */
  tls?: (() => TlsMaterial) | undefined
  /** `http://HOST:PORT` or `https://HOST:PORT`. */
  endpoints: readonly string[]
  username?: string | undefined
  password?: string | undefined
  logger: Logger
}

/** A member that has not answered for this time is asked beside the next one. */
const headStartMs = 150
/** A question is lost if its member has no leader yet. So it is repeated, and an answer to any of them counts. */
const probeMs = 2000
const againMs = 150
/** Without an answer of any member, the choice fails after this time, and the next call begins it anew. */
const choiceMs = 3000
const loginMs = 2000

export class Connection {
  readonly #options: ConnectionOptions & { clock: Clock }
  #endpoints: readonly Endpoint[]
  #member: Member | undefined
  #choosing: Promise<Member> | undefined
  /** Undefined as its value: etcd does not ask for users. */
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

  /** Stands for the member that the next call goes to; undefined while one is chosen. */
  get member(): object | undefined {
    return this.#choosing ? undefined : this.#member
  }

  avoid(urls: readonly string[]): void {
    this.#avoided = urls
    if (!this.#member || !urls.includes(this.#member.endpoint.url)) return
    this.#member.close()
    this.#member = undefined
  }

  /** Fails with a `Refusal` if etcd refused the call. After any other error, the call may have had its effect. Waits longer if etcd is slow. */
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

  /** A stream of calls. It ends when its member is left, or after `timeoutMs`. */
  async open<Req, Res>(method: Method<Req, Res>, timeoutMs = Infinity): Promise<ClientDuplexStream<Req, Res>> {
    const member = await this.#used()
    const stream = member.open(method, await this.#metadata(member), timeoutMs)
    // Only this process cancels streams.
    stream.once('error', (error: ServiceError) => error.code !== status.CANCELLED && this.#doubt(member, error))
    return stream
  }

  /** One call to this address, whichever member is in use. */
  async callAt<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res> {
    return this.#withMemberAt(url, member => this.#withToken(member, metadata => member.call(method, request, metadata, timeoutMs)))
  }

  /** The same with a login of its own, for an address that may be of another cluster. */
  async callStranger<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res> {
    const { username: name, password = '' } = this.#options
    return this.#withMemberAt(url, async member => {
      const metadata = new Metadata()
      const token = name === undefined ? undefined : await this.#logIn(member, name, password)
      if (token !== undefined) metadata.set('token', token)
      return member.call(method, request, metadata, timeoutMs)
    })
  }

  /** The same without a login; undefined if no user is set. An etcd without users does not answer a call with the token of another cluster. */
  async callAnonymously<Req, Res>(url: string, method: Method<Req, Res>, request: Req, timeoutMs: number): Promise<Res | undefined> {
    if (this.#options.username === undefined) return undefined
    return this.#withMemberAt(url, member => member.call(method, request, new Metadata(), timeoutMs))
  }

  /** On a connection of its own, which ends with `work`. */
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
      // Someone may be writing them. The next choice reads them again.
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
    // The one in use comes first, then new connections, beginning with the next member. Its own may be broken although the member is well.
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

  /** Logs in again if the member does not take the token. Nothing was done then. Tokens end after minutes without use, and a member that restarts forgets them. */
  async #withToken<Res>(member: Member, call: (metadata: Metadata) => Promise<Res>): Promise<Res> {
    const metadata = await this.#metadata(member)
    const token = this.#token
    try {
      return await call(metadata)
    } catch (error) {
      if (!(error instanceof Refusal) || this.#options.username === undefined) throw error
      // Without a token, etcd takes the name in the certificate for that of the user. It asks for users since a moment ago then.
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

  /** The user may be set here before etcd asks for users, so that they can be introduced without an outage. */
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
