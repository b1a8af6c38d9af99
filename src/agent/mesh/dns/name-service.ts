/**
 * Resolves DNS names on a server for client agents, filtered by each agent's default token. Once an agent has requested a name, the server
 * watches it and notifies the agent when the answer changes.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { NamesCall, namesCallLimits, parseNameKey, volatileKinds, type NameSubject } from '../../../wire/dns/remote-names.ts'
import { VisibleTables, type ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import { namesFor, type CatalogNames } from './catalog-names.ts'
import { DnsViewer } from './dns-viewer.ts'
import { ForeignNames, topicsOfToken } from './foreign-names.ts'
import { noNames, type Names } from './names.ts'
import type { DnsServerOptions } from './server.ts'
import { lacking, read, seesAll, WatchedNames, write, type WrittenAnswer } from './watched-names.ts'
import { WholeCatalog } from './whole-catalog.ts'

export type NameServiceOptions = Pick<DnsServerOptions, 'tables' | 'resolver' | 'query' | 'datacenter' | 'freshness' | 'partitionOf'> & {
  /** Replaces `resolver` for the agents that use loopback DNS. */
  loopbackResolver?: DnsServerOptions['resolver']
  clock: Clock
}

/** Minimum time between two notifications of one agent, so that a busy catalog causes few calls. */
const minIntervalMs = 40
/** A session expires after this long without a call. A healthy agent polls again as soon as it gets a response. */
const idleMs = 30_000
/** Size limit of one response with changes. The remaining changes follow in the next response. */
const answerBytes = 1024 * 1024

const loopback = Symbol('loopback DNS')
type AccessKey = string | typeof loopback

/** The names that one agent asked for. */
interface Session {
  id: string
  accessKey: AccessKey
  access: Access
  /** The watched names, each with the version that the agent has. */
  names: Map<string, string>
  changed: Set<string>
  /** When the agent was last notified, in monotonic ms. */
  toldMs: number
  /** Set while the agent waits for a change. */
  wake: (() => void) | undefined
  /** Ends the session if the agent does not call again. */
  idle: Timer | undefined
}

export class NameService {
  readonly #options: NameServiceOptions & { whole: WholeCatalog }
  /** The unfiltered answers, which all agents share that may see the whole of them. */
  readonly #watched: Record<'withNodeMeta' | 'withoutNodeMeta', WatchedNames<Session>>
  /** One `Access` per token, and one for loopback DNS. Each is shared by the sessions that use it. */
  readonly #access = new Map<AccessKey, Access>()
  /** Sessions by node id. */
  readonly #sessions = new Map<string, Session>()
  #told = 0

  constructor(options: NameServiceOptions) {
    const { tables, clock } = options
    this.#options = { ...options, whole: new WholeCatalog(tables, () => clock.monotonicMs()) }
    const watched = (hidesNodeMeta: boolean) => {
      const names = namesFor(undefined, { ...this.#options, onlyPassing: false, hidesNodeMeta })
      return new WatchedNames<Session>({ tables, names, onChange: (key, sessions) => note(sessions, [key]) })
    }
    this.#watched = { withNodeMeta: watched(false), withoutNodeMeta: watched(true) }
  }

  /** Answers `nodeApi.dns`. `signal` is aborted when the agent cancels the call. */
  async answer(body: Buffer, from: { id: string }, signal: AbortSignal): Promise<Buffer> {
    const call = parseCall(body)
    if (call.begin) this.#begin(call.session, call.begin, from.id)
    const session = this.#sessions.get(from.id)
    if (session?.id !== call.session) return reply(false, [])
    this.#expect(from.id, session)
    for (const key of call.drop) {
      session.names.delete(key)
      session.changed.delete(key)
      this.#unwatch(key, session)
    }
    if (call.watch) {
      const changes = await this.#changes(from.id, session, signal)
      // The cancelled response is lost with its changes, so the agent must start a new session.
      if (signal.aborted) this.#end(from.id, session)
      return changes
    }
    return reply(
      true,
      call.ask.map(([key, version]) => this.#tell(session, key, version)),
    )
  }

  close(): void {
    for (const [node, session] of this.#sessions) this.#end(node, session)
  }

  #begin(id: string, { token, usesLoopbackDns }: NonNullable<NamesCall['begin']>, node: string): void {
    this.#end(node, this.#sessions.get(node))
    const accessKey = usesLoopbackDns && token === '' ? loopback : token
    const resolver = (accessKey === loopback && this.#options.loopbackResolver) || this.#options.resolver
    const access = this.#access.getOrInsertComputed(accessKey, () => new Access({ ...this.#options, resolver }, token))
    const session: Session = {
      id,
      accessKey,
      access,
      names: new Map(),
      changed: new Set(),
      toldMs: -Infinity,
      wake: undefined,
      idle: undefined,
    }
    access.sessions.add(session)
    this.#sessions.set(node, session)
  }

  /** Restarts the idle timer, which closes the session unless a call arrives or a long poll is open. */
  #expect(node: string, session: Session): void {
    session.idle?.cancel()
    session.idle = this.#options.clock.after(idleMs, () => (session.wake ? this.#expect(node, session) : this.#end(node, session)))
  }

  #end(node: string, session: Session | undefined): void {
    if (!session || this.#sessions.get(node) !== session) return
    this.#sessions.delete(node)
    session.idle?.cancel()
    session.wake?.()
    for (const key of session.names.keys()) this.#unwatch(key, session)
    const { access } = session
    access.sessions.delete(session)
    if (access.sessions.size > 0) return
    access.close()
    this.#access.delete(session.accessKey)
  }

  #unwatch(key: string, session: Session): void {
    for (const watched of Object.values(this.#watched)) watched.unwatch(key, session)
    session.access.foreign.watched.unwatch(key, session)
  }

  /** Returns the current answer for a name, as one JSON element of a NamesReply, and watches the name from now on. */
  #tell(session: Session, key: string, known: string): string {
    const subject = parseNameKey(key)
    if (!subject) throw new MeshError('bad-request', `${JSON.stringify(key)} names nothing that DNS asks for`)
    const { names } = session
    const isVolatile = volatileKinds.has(subject.kind)
    if (!isVolatile && !names.has(key) && names.size >= namesCallLimits.watched) {
      throw new MeshError('too-large', `an agent may have ${namesCallLimits.watched} names watched; it has to drop some first`)
    }
    const answer = this.#answerOf(session, key, subject)
    if (!isVolatile) names.set(key, answer.version)
    this.#told += 1
    const rest = lacking(answer, known)
    const head = JSON.stringify({ key, version: answer.version, revision: this.#told })
    return rest === '' ? head : `${head.slice(0, -1)},${rest}}`
  }

  #answerOf(session: Session, key: string, subject: NameSubject): WrittenAnswer {
    const { access } = session
    const isVolatile = volatileKinds.has(subject.kind)
    if (subject.partition !== undefined) {
      return isVolatile ? write(read(access.foreign.names, subject).value) : access.foreign.watched.watch(key, subject, session)
    }
    const watched = this.#watched[access.hidesNodeMeta ? 'withoutNodeMeta' : 'withNodeMeta']
    const whole = isVolatile ? undefined : watched.watch(key, subject, session)
    return whole && seesAll(this.#options.tables, access.tables, subject) ? whole : write(read(access.names, subject).value)
  }

  /** Waits until names of the session have changed, and returns their answers. */
  async #changes(node: string, session: Session, signal: AbortSignal): Promise<Buffer> {
    const { clock } = this.#options
    session.wake?.()
    if (session.changed.size === 0) await this.#woken(session, signal)
    const earlyMs = session.toldMs + minIntervalMs - clock.monotonicMs()
    if (session.changed.size > 0 && earlyMs > 0) await pause(clock, earlyMs)
    session.toldMs = clock.monotonicMs()
    this.#expect(node, session)
    const told: string[] = []
    let bytes = 0
    for (const key of session.changed) {
      if (bytes > answerBytes) break
      session.changed.delete(key)
      const text = this.#tell(session, key, session.names.get(key) ?? '')
      told.push(text)
      bytes += text.length
    }
    return reply(true, told)
  }

  #woken(session: Session, signal: AbortSignal): Promise<void> {
    return new Promise(resolve => {
      let timer: Timer | undefined
      const end = () => {
        timer?.cancel()
        signal.removeEventListener('abort', end)
        if (session.wake === end) session.wake = undefined
        resolve()
      }
      timer = this.#options.clock.after(namesCallLimits.watchMs, end)
      signal.addEventListener('abort', end, { once: true })
      session.wake = end
    })
  }
}

/** The names that one token may read, kept current as its permissions change. */
class Access {
  readonly #options: NameServiceOptions & { whole: WholeCatalog }
  readonly #subscription: { close(): void }
  #viewer: DnsViewer
  #names: CatalogNames | undefined
  readonly token: string
  readonly sessions = new Set<Session>()
  /** Names of other partitions, watched separately for each token: a change that the token may not see must not wake its agents. */
  readonly foreign: { names: Names; watched: WatchedNames<Session> }

  constructor(options: NameServiceOptions & { whole: WholeCatalog }, token: string) {
    this.#options = options
    this.token = token
    this.#viewer = new DnsViewer(options.resolver, token)
    const foreign = new ForeignNames({ ...options, token: () => token, onlyPassing: false, monotonicMs: () => options.clock.monotonicMs() })
    const names = { ...noNames, of: (partition: string) => foreign.of(partition) }
    this.foreign = {
      names,
      watched: new WatchedNames({ tables: options.tables, names, onChange: (key, sessions) => note(sessions, [key]) }),
    }
    this.#subscription = options.tables.subscribe(
      () => topicsOfToken(options.resolver, token),
      () => this.#check(),
    )
  }

  get hidesNodeMeta(): boolean {
    this.#check()
    return this.#viewer.hidesNodeMeta
  }

  get tables(): ReadTables {
    this.#check()
    const { tables } = this.#options
    return this.#viewer.isUnrestricted ? tables : new VisibleTables(tables, this.#viewer)
  }

  /** The names filtered by the token. They are built lazily, because most tokens see either all of a name or none of it. */
  get names(): CatalogNames {
    this.#check()
    // Do not filter by `only_passing` here: each client agent applies its own setting.
    return (this.#names ??= namesFor(this.#viewer, { ...this.#options, onlyPassing: false }))
  }

  close(): void {
    this.#subscription.close()
  }

  /** If the token's permissions have changed, marks all names of its sessions as changed. */
  #check(): void {
    if (this.#viewer.isCurrent(this.token)) return
    this.#viewer = new DnsViewer(this.#options.resolver, this.token)
    this.#names = undefined
    for (const session of this.sessions) note([session], session.names.keys())
  }
}

/** Marks these names as possibly changed, and wakes the long polls of the sessions. */
function note(sessions: Iterable<Session>, keys: Iterable<string>): void {
  for (const session of sessions) {
    for (const key of keys) session.changed.add(key)
    session.wake?.()
  }
}

function parseCall(body: Buffer): NamesCall {
  try {
    return NamesCall.parse(JSON.parse(body.toString('utf8')))
  } catch (error) {
    throw new MeshError('bad-request', 'the agent sent an unsupported DNS subscription; update the server before its agents', {
      cause: error,
    })
  }
}

/** Writes a NamesReply. */
function reply(isKnown: boolean, names: readonly string[]): Buffer {
  return Buffer.from(`{"isKnown":${isKnown},"names":[${names.join(',')}]}`)
}
