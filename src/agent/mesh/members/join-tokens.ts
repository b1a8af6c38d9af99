/**
 * Join tokens let client agents join, or workloads enrol, a limited number of times and until they expire. The store has only a digest of
 * the secret. A use is counted in the transaction that makes the node a member, so that two agents cannot both get the last use.
 */
import { hash, randomBytes, timingSafeEqual } from 'node:crypto'
import * as z from 'zod'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import { expiryPollMs } from '../../../lib/time/expiry.ts'
import { whenDue } from '../../../lib/time/validity.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { encodeJoinToken, type ServerNames } from '../../../wire/cluster/join-token.ts'
import { actingAs } from '../../lib/actor.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Compare, Entry, Op, Store } from '../../state/store/store.ts'

export const JoinToken = z.object({
  id: z.string(),
  /** SHA-256 of the secret, in hex. */
  digest: z.string(),
  /** The only node that may join with it; empty for any. */
  node: z.string().default(''),
  /** The service identities that the token enrols. Set only on a token for workloads. */
  services: z.array(z.string()).optional(),
  /** The node that the token enrols as a further host of `isthmus up`, with a management token. */
  host: z.string().optional(),
  uses: z.number().int(),
  used: z.number().int().default(0),
  /** Creation and expiry time, in wall-clock ms. */
  createdAt: z.number(),
  expiresAt: z.number(),
  /** True once the expiry is recorded, which no clock change undoes; see lib/time/expiry.ts. */
  hasExpired: z.boolean().optional(),
})
export type JoinToken = z.infer<typeof JoinToken>

export const joinTokenRules = { defaultTtlMs: 3_600_000, maxTtlMs: 365 * 86_400_000, maxUses: 1_000_000, maxTokens: 10_000 } as const

/** How long an expired token is still listed, and its users are told why it is refused. */
const rememberedMs = 86_400_000
/** Number of tokens with uses left that stay stored after `rememberedMs`, in case they expired only because the clock is wrong. */
const maxForgotten = 100
const retryMs = 15_000
/**
 * The value of `node` in a join token for workloads. No agent can have this name, so such a token
 * admits no agent.
 */
const noNode = '<workload>'.padEnd(300)
const makeAnother = 'create another on a server with "isthmus join-token create"'

export interface JoinTokensOptions {
  store: Store
  clock: Clock
  /** The facts about the cluster that a new token contains. `addresses` are the servers' node ports; empty if none listens. */
  cluster: () => { addresses: string[]; datacenter: string; trustDomain: string; roots: string[]; partition?: string }
}

export interface JoinTokenRequest {
  ttlMs?: number
  uses?: number
  node?: string
  /** For a workload token: the service identities, and the address of the HTTPS API. */
  workload?: { services: string[]; host?: string | undefined; address: string; serverNames?: ServerNames | undefined } | undefined
}

/** The condition and the write with which a transaction counts one use of a token. */
export interface TokenUse {
  compare: Compare
  op: Op
}

/** A token that lets a node join. */
export interface FoundToken {
  id: string
  /** The only node that may join with it; empty for any. */
  node: string
  services: string[]
  host: string | undefined
  /** Returns the write that counts one use. Throws if the token is used up. */
  use(): TokenUse
}

export class JoinTokens {
  readonly #options: JoinTokensOptions
  #timer: Timer | undefined
  #nextMs = Infinity
  #closed = false

  constructor(options: JoinTokensOptions) {
    this.#options = options
  }

  /** Creates a token and returns its text, which is not stored. */
  async create({
    ttlMs = joinTokenRules.defaultTtlMs,
    uses = 1,
    node = '',
    workload,
  }: JoinTokenRequest): Promise<{ text: string; token: JoinToken }> {
    const { store, clock, cluster } = this.#options
    const { maxTtlMs, maxUses, maxTokens } = joinTokenRules
    if (!(ttlMs >= 1000 && ttlMs <= maxTtlMs)) {
      throw new MeshError(
        'bad-request',
        `the TTL of a join token must be between 1s and ${formatDuration(maxTtlMs)}, not ${formatDuration(ttlMs)}`,
      )
    }
    if (!(uses >= 1 && uses <= maxUses)) throw new MeshError('bad-request', `a join token has between 1 and ${maxUses} uses, not ${uses}`)
    const { addresses, ...facts } = {
      ...cluster(),
      ...(workload && {
        addresses: [workload.address],
        services: workload.services,
        host: workload.host,
        serverNames: workload.serverNames,
      }),
    }
    if (addresses.length === 0) {
      throw new MeshError('unsupported', 'this server accepts no agents of other hosts; set ports.server to a port, such as 8300')
    }
    const nowMs = clock.nowMs()
    const present = await this.#stored()
    const forgotten = present.filter(each => isForgotten(each, nowMs)).sort((a, b) => b.expiresAt - a.expiresAt)
    const spared = new Set(forgotten.filter(each => each.used < each.uses).slice(0, maxForgotten))
    const gone = forgotten.filter(each => !spared.has(each))
    if (present.length - forgotten.length >= maxTokens) {
      throw new MeshError(
        'too-large',
        `there are ${maxTokens} join tokens; revoke some with "isthmus join-token revoke ID", or use one for several hosts`,
      )
    }
    const id = randomBytes(6).toString('hex')
    const secret = randomBytes(24).toString('base64url')
    const token = {
      id,
      digest: digestOf(secret),
      node,
      uses,
      used: 0,
      createdAt: nowMs,
      expiresAt: nowMs + ttlMs,
      ...(workload && { node: noNode, services: workload.services, host: workload.host }),
    }
    const deletions = gone.slice(0, 100).map<Op>(each => ({ op: 'delete', key: keys.joinToken(each.id) }))
    if (deletions.length > 0) await actingAs({ operation: 'join-token expiry' }, () => store.txn({ ops: deletions }))
    await store.txn({ ops: [putRecord(keys.joinToken(id), token)] })
    this.#watch([...present, token])
    return { text: encodeJoinToken({ secret: `${id}.${secret}`, addresses, ...facts }), token }
  }

  /** Lists the tokens newest first, including those that recently expired or were used up. */
  async list(): Promise<JoinToken[]> {
    return (await this.#stored()).filter(each => !isForgotten(each, this.#options.clock.nowMs()))
  }

  /** Records the expiries that are due, and schedules those of the other stored tokens. Never rejects: it retries after a failure. */
  async recordExpiries(): Promise<void> {
    const { store, clock } = this.#options
    try {
      const { entries } = await store.list(keys.joinToken(''))
      const pending: JoinToken[] = []
      for (const entry of entries) {
        const token = read(entry)
        if (!token || token.hasExpired) continue
        const write = () => this.#replace(entry, { ...token, hasExpired: true })
        if (clock.nowMs() < token.expiresAt || !(await actingAs({ operation: 'join-token expiry' }, write))) pending.push(token)
      }
      this.#watch(pending)
    } catch {
      // The store reports its own failures.
      if (!this.#closed) this.#timer = clock.after(retryMs, () => void this.recordExpiries())
    }
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  /**
   * Makes a token valid again, until its original expiry time, after it expired because a server's clock was ahead. `authorize` may throw
   * to refuse.
   */
  async reinstate(id: string, authorize: (token: JoinToken) => void): Promise<JoinToken> {
    const entry = await this.#options.store.get(keys.joinToken(id))
    const stored = entry && read(entry)
    if (!entry || !stored) throw notFound(id)
    authorize(stored)
    if (this.#options.clock.nowMs() >= stored.expiresAt)
      throw new MeshError('bad-request', `the join token ${id} ended at ${new Date(stored.expiresAt).toISOString()}; ${makeAnother}`)
    const token = { ...stored, hasExpired: undefined }
    if (!(await this.#replace(entry, token)))
      throw new MeshError('conflict', `the join token ${id} was changed at the same time; try again`)
    await this.recordExpiries()
    return token
  }

  async #replace({ key, modRevision }: Entry, token: JoinToken): Promise<boolean> {
    return (await this.#options.store.txn({ compare: [{ key, modRevision }], ops: [putRecord(key, token)] })).ok
  }

  /** Schedules the next expiry. An earlier time that is already scheduled is kept, because a concurrent request may have read another list. */
  #watch(tokens: readonly JoinToken[]): void {
    const { clock } = this.#options
    this.#nextMs = tokens.reduce((first, each) => (each.hasExpired ? first : Math.min(first, each.expiresAt)), this.#nextMs)
    this.#timer?.cancel()
    if (this.#closed || this.#nextMs === Infinity) return
    const due = () => {
      this.#nextMs = Infinity
      void this.recordExpiries()
    }
    this.#timer = whenDue(clock, () => Math.max(0, this.#nextMs - clock.nowMs()), due, expiryPollMs)
  }

  async #stored(): Promise<JoinToken[]> {
    const { entries } = await this.#options.store.list(keys.joinToken(''))
    return entries.flatMap(entry => read(entry) ?? []).sort((a, b) => b.createdAt - a.createdAt || (a.id < b.id ? -1 : 1))
  }

  /** Deletes a token. Nodes that have joined with it remain members. */
  async revoke(id: string): Promise<void> {
    const key = keys.joinToken(id)
    const entry = await this.#options.store.get(key)
    if (!entry) throw notFound(id)
    await this.#options.store.txn({ ops: [{ op: 'delete', key }] })
  }

  /** Finds the token of a secret. Throws unless it lets `node` join now, or, if `node` is undefined, lets a workload enrol. */
  async find(secret: string, node: string | undefined): Promise<FoundToken> {
    const [id = '', own = ''] = secret.split('.')
    const entry = id === '' ? undefined : await this.#options.store.get(keys.joinToken(id))
    const token = entry && read(entry)
    if (!entry || !token || !isSameDigest(token.digest, digestOf(own))) {
      throw unknownToken()
    }
    const { expiresAt, uses, used } = token
    const another = token.host ? `create another with "isthmus join-token create --host ${token.host}"` : makeAnother
    const nowMs = this.#options.clock.nowMs()
    if (nowMs >= expiresAt) throw refused(`the join token ${id} expired at ${new Date(expiresAt).toISOString()}; ${another}`)
    if (token.hasExpired) {
      const advice = used < uses ? `run "isthmus join-token reinstate ${id}" there` : another
      throw refused(`the join token ${id} expired while the clock of a server was ahead; ${advice}`)
    }
    if ((node === undefined) !== (token.services !== undefined))
      throw refused(`the join token ${id} is for ${token.services ? 'a workload' : 'an agent'}; ${makeAnother}`)
    if (node !== undefined && token.node !== '' && !isSameName(token.node, node)) {
      throw refused(`the join token ${id} is for the node ${token.node}, not for ${node}; set node_name there, or ${makeAnother}`)
    }
    const key = keys.joinToken(id)
    const use = () => {
      const times = uses === 1 ? 'once' : `${uses} times`
      if (used >= uses)
        throw refused(
          `the join token ${id} was used ${times}, as often as it may be; ${another}${token.host ? '' : ', for several hosts with --uses'}`,
        )
      return { compare: { key, modRevision: entry.modRevision }, op: putRecord(key, { ...token, used: used + 1 }) }
    }
    return { id, node: token.node, services: token.services ?? [], host: token.host, use }
  }
}

export function unknownToken(): MeshError {
  return refused(`the join token is not known here: it was revoked, or expired more than a day ago; ${makeAnother}`)
}

function notFound(id: string): MeshError {
  return new MeshError('not-found', `there is no join token ${JSON.stringify(id)}; "isthmus join-token list" shows those that exist`)
}

function isForgotten({ expiresAt }: JoinToken, nowMs: number): boolean {
  return expiresAt + rememberedMs < nowMs
}

function read(entry: Entry): JoinToken | undefined {
  const parsed = JoinToken.safeParse(JSON.parse(Buffer.from(entry.value).toString()))
  return parsed.success ? parsed.data : undefined
}

/** The secrets are random and long, so that a plain digest reveals nothing. */
function digestOf(secret: string): string {
  return hash('sha256', secret, 'hex')
}

function isSameDigest(a: string, b: string): boolean {
  return a.length === b.length && timingSafeEqual(Buffer.from(a), Buffer.from(b))
}

function refused(problem: string): MeshError {
  return new MeshError('permission-denied', problem)
}
