/**
 * Maintains a client agent's membership in its cluster. It joins if necessary, and renews the node certificate between 60 and 90 % of its
 * lifetime by the wall clock, and when the cluster's roots change. Each new certificate comes with the current roots. If the certificate
 * has expired, the agent rejoins with its key. If its node was removed, it rejoins with the configured credentials.
 */
import { createPrivateKey, type KeyObject } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { pause } from '../../../lib/time/abort.ts'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { createCsr } from '../../../lib/tls/signing-request.ts'
import { outOfDate, renewalTime, untilRenewal, whenDue, type DueTimer } from '../../../lib/time/validity.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import {
  type Greeting,
  JoinReply,
  KnownRoots,
  nodeApi,
  type RenewRequest,
  rootsDigest,
  rootsWaitMs,
} from '../../../wire/cluster/node-link.ts'
import type { ServerAddress } from './dial.ts'
import { IdentityFile, identityOf, partitionOfNode, validityOf, type Identity } from './identity.ts'
import { addressOf, givenTo, join, JoinError, namedBy, newerRoots, readJoinToken, type Applicant, type JoinConfig } from './joining.ts'
import type { SeenServers } from './connection.ts'
import type { ServerLink } from './server-link.ts'

/** The server connection, which `Membership` reopens when the identity or the addresses change. */
interface MemberLink extends ServerLink {
  /** Reconnects with the current identity. */
  renew(): void
  leaveFallback(): Promise<void>
}

export interface MembershipOptions {
  applicant: Applicant
  joinConfig: JoinConfig
  /** Directory of the identity file; undefined for memory only. */
  directory: string | undefined
  /** The longest wait between rounds of attempts to join for the first time. */
  retryIntervalMs: number
  /**
   * Maximum number of attempts for the first join. If it is Infinity, the wait between attempts starts short and grows to
   * `retryIntervalMs`.
   */
  maxAttempts: number
  clock: Clock
  logger: Logger
  random?: () => number
  /** Aborts the attempts to join for the first time. */
  signal?: AbortSignal
}

/** Certificates with a longer lifetime are renewed as if they had this one, so that a host which goes offline has most of that lifetime left. */
const longestLifeMs = 72 * 3_600_000
/** Spreads the renewals of all hosts after a change of the roots. */
const rootChangeJitterMs = 2000
const renewalRetry = { firstMs: 2000, maxMs: 60_000, jitter: 0.5 } as const

export class Membership implements SeenServers {
  readonly #options: MembershipOptions
  readonly #file: IdentityFile
  readonly #key: KeyObject
  readonly #backoff: Backoff
  readonly #listeners = new Set<() => void>()
  #joinConfig: JoinConfig
  #identity: Identity
  #named: readonly ServerAddress[]
  /** The configured server addresses as one string, to detect changes. */
  #given: string
  #link: MemberLink | undefined
  #due: DueTimer | undefined
  #retry: Timer | undefined
  #isRenewing = false
  #isRefused = false
  readonly #closing = new AbortController()

  private constructor(options: MembershipOptions, file: IdentityFile, identity: Identity) {
    this.#options = options
    this.#file = file
    this.#joinConfig = options.joinConfig
    this.#identity = identity
    this.#named = namedBy(options.joinConfig)
    this.#given = givenTo(options.joinConfig)
    this.#key = createPrivateKey(identity.privateKeyPem)
    this.#backoff = new Backoff(renewalRetry, options.random)
    this.#schedule()
  }

  /** An agent that has joined before starts at once, even if no server is reachable. A new agent joins first, with up to `maxAttempts`. */
  static async open(options: MembershipOptions): Promise<Membership> {
    const file = new IdentityFile(options.directory)
    const former = file.read()
    if (former) checkCluster(former, options.joinConfig.token, file.path)
    if (former) checkPartition(former, options, file.path)
    const identity = former ?? (await joinFirst(options, file))
    return new Membership(options, file, identity)
  }

  get identity(): Identity {
    return this.#identity
  }

  /**
   * The servers to try, in groups: the configured ones, those in the join token, then the remembered ones. The first non-empty group is
   * preferred, and the others are fallbacks. In a cluster with several servers, the servers that were last listed as alive come before all
   * groups, until the operator changes the configured addresses.
   */
  get addresses(): readonly ServerAddress[] {
    const { living, servers } = this.#identity
    const isPresent = living?.given === this.#given
    const alive = (living?.servers ?? []).flatMap(addressOf)
    const kinds = [this.#joinConfig.addresses, this.#named, servers.flatMap(addressOf), alive].filter(each => each.length > 0)
    const all = new Map<string, ServerAddress>()
    if (isPresent) for (const { host, port } of alive) all.set(`${host} ${port}`, { host, port, isOneOfMany: true })
    for (const [at, kind] of kinds.entries()) {
      for (const { host, port } of kind) {
        const key = `${host} ${port}`
        if (!all.has(key)) all.set(key, { host, port, ...(at > 0 && { isFallback: true }) })
      }
    }
    return [...all.values()]
  }

  /** True from a server's refusal of this node until it has rejoined. */
  get isRefused(): boolean {
    return this.#isRefused
  }

  get generation(): number {
    return this.#identity.generation
  }

  /**
   * Stores a greeting at once, so that this host does not return to a replaced server after a restart. Also restores a deleted identity
   * file.
   */
  greeted({ generation, servers }: Greeting, from: ServerAddress): void {
    const { living, ...identity } = this.#identity
    // A server list that came from a fallback server must not take precedence over the configured servers.
    const given = from.isFallback ? (living?.given ?? '') : this.#given
    const next: Identity = {
      ...identity,
      generation: Math.max(generation, identity.generation),
      ...(servers && { living: { servers: [...servers].sort(), given } }),
    }
    if (isDeepStrictEqual(next, this.#identity) && !this.#file.isMissing) return
    this.#identity = next
    this.#keep(next)
  }

  /** Sets the link over which the certificate is renewed, and starts to watch the cluster's roots. */
  follow(link: MemberLink): void {
    this.#link = link
    void this.#followRoots(link)
  }

  /** Calls `listener` after each change of the identity. Open connections continue with the previous identity. */
  onChange(listener: () => void): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  /** Applies new join settings. If the agent has lost its membership, it tries them at once. */
  reload(joinConfig: JoinConfig): void {
    this.#joinConfig = joinConfig
    this.#named = namedBy(joinConfig)
    this.#given = givenTo(joinConfig)
    if (this.#retry !== undefined) void this.#renew()
    void this.#link?.leaveFallback()
  }

  /** Rejoins the cluster. Call this when a server refuses the node certificate. */
  refused(): void {
    this.#isRefused = true
    // If a retry is already scheduled, respect its backoff.
    if (this.#retry === undefined) void this.#renew()
  }

  close(): void {
    this.#closing.abort()
    this.#due?.cancel()
    this.#retry?.cancel()
    this.#listeners.clear()
  }

  /** Long-polls with the digest of this host's roots, and renews the certificate when the cluster's roots differ. */
  async #followRoots(link: MemberLink): Promise<void> {
    const { clock, random = Math.random } = this.#options
    const { signal } = this.#closing
    while (!signal.aborted) {
      const own = { digest: rootsDigest(this.#identity.roots) }
      try {
        const answer = await link.call(nodeApi.roots, Buffer.from(JSON.stringify(own)), { signal, timeoutMs: 2 * rootsWaitMs })
        if (KnownRoots.parse(JSON.parse(answer.toString('utf8'))).digest === own.digest) continue
        await pause(clock, (0.1 + random()) * rootChangeJitterMs, signal)
        if (this.#retry === undefined && rootsDigest(this.#identity.roots) === own.digest) await this.#renew()
      } catch (error) {
        if (signal.aborted) return
        // The connection may fail because the server has a new CA root, which the join token has and this host lacks. Rejoin in that case.
        if (!link.isUp && newerRoots(this.#joinConfig, this.#identity).length > 0) this.refused()
        await pause(clock, error instanceof MeshError && error.code === 'unsupported' ? rootsWaitMs : renewalRetry.firstMs, signal)
      }
    }
  }

  #schedule(receivedMs?: number): void {
    const { clock, random = Math.random } = this.#options
    const validity = validityOf(this.#identity)
    const { validAfterMs, validBeforeMs } = validity
    const life = { validAfterMs, validBeforeMs: Math.min(validBeforeMs, validAfterMs + longestLifeMs) }
    const renewAtMs = renewalTime(life, 0.6 + 0.3 * random(), receivedMs)
    this.#due?.cancel()
    this.#due = whenDue(
      clock,
      () => untilRenewal(validity, renewAtMs, clock.nowMs()),
      () => void this.#renew(),
    )
  }

  async #renew(): Promise<void> {
    if (this.#isRenewing || this.#closing.signal.aborted) return
    const { clock, logger } = this.#options
    this.#isRenewing = true
    this.#retry?.cancel()
    this.#retry = undefined
    try {
      const identity = await this.#newIdentity()
      if (this.#closing.signal.aborted) return
      const wasRefused = this.#isRefused
      const living = identity.living ?? this.#identity.living
      const formerRoots = this.#formerRoots(identity)
      this.#identity = {
        ...identity,
        generation: this.generation,
        ...(living && { living }),
        ...(formerRoots.length > 0 && { formerRoots }),
      }
      this.#isRefused = false
      this.#backoff.reset()
      this.#keep(this.#identity)
      this.#schedule(clock.nowMs())
      for (const listener of this.#listeners) listener()
      // The server checks the certificate only when a connection opens.
      if (wasRefused) this.#link?.renew()
    } catch (error) {
      const expired = outOfDate(validityOf(this.#identity), clock.nowMs())
      const facts = { error: messageOf(error), ...(expired !== undefined && { certificate: expired }) }
      logger[expired === undefined ? 'warn' : 'error'](facts, 'renewing the certificate of this node failed; trying again')
      if (!this.#closing.signal.aborted) this.#retry = clock.after(this.#backoff.nextMs(), () => void this.#renew())
    } finally {
      this.#isRenewing = false
    }
  }

  /** Returns the digests of roots that this host or its join token has had, and that the next identity lacks. */
  #formerRoots(next: Identity): string[] {
    const { roots, formerRoots = [] } = this.#identity
    const digests = (pems: readonly string[]) => pems.map(pem => rootsDigest([pem]))
    const current = digests(next.roots)
    return [...new Set([...formerRoots, ...digests([...roots, ...newerRoots(this.#joinConfig, this.#identity)])])].filter(
      each => !current.includes(each),
    )
  }

  async #newIdentity(): Promise<Identity> {
    const { applicant, clock } = this.#options
    const joinConfig = this.#joinConfig
    const isValid = outOfDate(validityOf(this.#identity), clock.nowMs()) === undefined
    if (!isValid || this.#isRefused) return join(applicant, { joinConfig, former: this.#identity, key: this.#key, clock })
    if (!this.#link?.isUp) throw new MeshError('unavailable', 'no server answers')
    const request: RenewRequest = { csr: createCsr(this.#key, 'urn:isthmus:node'), node: applicant.node }
    const answer = await this.#link.call(nodeApi.renew, Buffer.from(JSON.stringify(request)))
    return identityOf(JoinReply.parse(JSON.parse(answer.toString('utf8'))), this.#key, this.#identity.servers)
  }

  /**
   * Writes the identity, and only logs a failure. A full disk must not stop the agent: the previous certificate remains for its next start.
   */
  #keep(identity: Identity): void {
    try {
      this.#file.write(identity)
    } catch (error) {
      this.#options.logger.error({ error: messageOf(error), path: this.#file.path }, 'cannot store the new certificate of this node')
    }
  }
}

async function joinFirst(options: MembershipOptions, file: IdentityFile): Promise<Identity> {
  const { applicant, joinConfig, clock, logger, retryIntervalMs, maxAttempts, signal, random } = options
  const key = await file.key()
  const firstMs = maxAttempts === Infinity ? Math.min(1000, retryIntervalMs) : retryIntervalMs
  const backoff = new Backoff({ firstMs, maxMs: retryIntervalMs, jitter: 0.2 }, random)
  for (let tried = 1; ; tried += 1) {
    try {
      const identity = await join(applicant, { joinConfig, former: undefined, key, clock })
      file.write(identity)
      const partition = partitionOfNode(identity)
      const facts = { node: applicant.node, id: identity.nodeId, datacenter: identity.datacenter }
      logger.info({ ...facts, ...(partition !== defaultPartition && { partition }) }, 'this agent has joined its cluster')
      return identity
    } catch (error) {
      const isOver = !(error instanceof JoinError) || error.isFinal || tried >= maxAttempts || signal?.aborted
      if (isOver) throw error
      logger.warn({ error: messageOf(error), attempt: tried }, 'joining the cluster failed; trying again')
    }
    await pause(clock, backoff.nextMs(), signal)
    if (signal?.aborted) throw new MeshError('unavailable', 'the agent was stopped before it had joined a cluster')
  }
}

/** Refuses to start in another partition than the one joined: the host's services were registered there, with that partition's tokens. */
function checkPartition(identity: Identity, { applicant, joinConfig }: MembershipOptions, path: string): void {
  const joined = partitionOfNode(identity)
  const token = joinConfig.token === undefined ? undefined : readJoinToken(joinConfig.token, true)
  const wanted = [applicant.partition, token && (token.partition ?? defaultPartition)]
  const at = wanted.findIndex(each => each !== undefined && each !== joined)
  if (at === -1) return
  throw new MeshError(
    'invalid',
    `this agent is a node of the partition ${joined}, and its ${at === 0 ? 'configuration' : 'join token'} names ${wanted[at]}; correct that, or to move it: let it leave, and start it with an empty data_dir (${path} has its certificate)`,
  )
}

/** Refuses a join token of another cluster. If the host silently moved to that cluster, its services would vanish from the current one. */
function checkCluster({ trustDomain, datacenter }: Identity, token: string | undefined, path: string): void {
  const other = token === undefined ? undefined : readJoinToken(token, true)
  if (other === undefined || other.trustDomain === trustDomain) return
  throw new MeshError(
    'invalid',
    `this agent is a node of ${datacenter} (${trustDomain}), and the join token is of ${other.datacenter} (${other.trustDomain}); to move it, let it leave, and remove ${path}`,
  )
}
