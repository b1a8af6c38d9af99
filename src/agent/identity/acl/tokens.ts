/**
 * Creates, changes and deletes tokens. An expired token is rejected at once. The expiry is recorded right after that (lib/time/expiry.ts), which
 * ends the blocking queries and streams that use the token. Errors name the accessor and never the secret.
 */
import { randomUUID } from 'node:crypto'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import { expiryPollMs, isEarly } from '../../../lib/time/expiry.ts'
import type { Logger } from '../../../lib/log.ts'
import { whenDue } from '../../../lib/time/validity.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import { reservedIds } from '../../../mesh/acl/builtin-policies.ts'
import { isReservedId, isUuid } from '../../../mesh/acl/names.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { actingAs } from '../../lib/actor.ts'
import { commit, putRecord, unchanged, type Proposal } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import { batches } from '../../state/store/batches.ts'
import { storeLimits, type Compare, type Op, type Store } from '../../state/store/store.ts'
import { isExpired, storedDigest, type AclTables } from './acl-tables.ts'
import { contentHash, invalid, shownLinks, storedIdentities, storedLinks } from './grants.ts'
import { demandIndex } from '../../lib/demand-index.ts'

export interface TokensOptions {
  store: Store
  /** The leader's view of the store, used to record expiries. Default: `store`. */
  leaderStore?: Store
  /** Whether this server is the leader. Default: always true. */
  isLeading?: () => boolean
  tables: Tables
  records: AclTables
  clock: Clock
  logger: Logger
}

/** Limits of a token's TTL. The maximum is Consul's longest duration, about 292 years. */
export const tokenTtl = { minMs: 60_000, maxMs: 9_223_372_036_854 } as const
const signInTtlMs = { link: 10 * 60_000, session: 12 * 3_600_000 }
const retryMs = 15_000
/** Number of expired tokens to retain. Beyond this number, those that expired first are deleted. Age alone never deletes them. */
const maxExpired = 1000
/** Tokens per transaction. Each token needs one condition and up to two writes. */
const batchTokens = Math.floor(storeLimits.batchOps / 3)

type Content = Pick<
  AclToken,
  'description' | 'policies' | 'roles' | 'serviceIdentities' | 'nodeIdentities' | 'templatedPolicies' | 'local' | 'hash'
>

/** A conditional write in the transaction that creates a token. If its condition fails, the creation throws `conflict`. */
interface Consumed {
  compare: Compare
  op: Op
}

export type TokenFilter = Partial<Record<'policy' | 'role' | 'authMethod' | 'serviceName', string>>

export class Tokens {
  readonly #options: TokensOptions
  #timer: Timer | undefined
  #subscription: { close(): void } | undefined
  #methods: { close(): void } | undefined
  #orphanTimer: Timer | undefined
  #closed = false

  constructor(options: TokensOptions) {
    this.#options = options
  }

  /** Starts recording expiries, and deleting the tokens whose auth method is gone. */
  async start(): Promise<void> {
    this.#subscription ??= this.#options.tables.subscribe(
      () => ['acl-token'],
      () => this.#schedule(),
    )
    this.#schedule()
    this.#methods ??= this.#options.tables.subscribe(
      () => ['acl-auth-method'],
      () => this.#reapOrphansLater(),
    )
    await this.#reapOrphans()
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
    this.#subscription?.close()
    this.#orphanTimer?.cancel()
    this.#methods?.close()
  }

  /** Finds a token by its accessor, and adds the current names of its policies and roles. */
  read(accessorId: string): Reading<AclToken | undefined> {
    const { records, clock } = this.#options
    const reading = records.tokens.get(accessorId)
    const live = reading.value && records.isValid(reading.value, clock.nowMs()) ? reading.value : undefined
    return { ...reading, value: live && this.#shown(live) }
  }

  bySecret(secretId: string): AclToken | undefined {
    const token = this.#options.records.token(secretId)
    return token && this.read(token.accessorId).value
  }

  /** Returns the valid tokens that match the filter, newest first. */
  list({ policy, role, authMethod, serviceName }: TokenFilter = {}): Reading<AclToken[]> {
    const { records, clock } = this.#options
    const named = (service: string) => (each: { serviceName: string }) => each.serviceName === service
    const reading = records.tokens.list()
    const now = clock.nowMs()
    const value = reading.value.filter(
      token =>
        records.isValid(token, now) &&
        (!policy || token.policies?.some(each => each.id === policy)) &&
        (!role || token.roles?.some(each => each.id === role)) &&
        (!authMethod || token.authMethod?.toLowerCase() === authMethod.toLowerCase()) &&
        (!serviceName ||
          token.serviceIdentities?.some(named(serviceName)) ||
          token.templatedPolicies?.some(
            each => each.templateName === 'builtin/service' && each.templateVariables?.name === serviceName.toLowerCase(),
          )),
    )
    return { ...reading, value: value.map(each => this.#shown(each)).sort((a, b) => b.createIndex - a.createIndex) }
  }

  /** `login` is the name of the auth method if the token is created by a login. */
  async create(request: AclToken, login?: string, consumed?: Consumed): Promise<AclToken> {
    const { records, clock } = this.#options
    for (const [member, id] of [
      ['AccessorID', request.accessorId],
      ['SecretID', request.secretId],
    ] as const) {
      if (id === '') continue
      if (isReservedId(id)) throw invalid(`Invalid Token: ${member} - UUIDs with the prefix ${JSON.stringify(reservedIds)} are reserved`)
      if (!isUuid(id)) throw invalid(`Invalid Token: ${member} - not a valid UUID`)
      // An expired token does not reserve its ids.
      const holder = records.tokens.get(id.toLowerCase()).value ?? records.token(id)
      if (holder && isExpired(holder, clock.nowMs())) await this.delete(holder.accessorId)
      if (records.isInUse(id)) throw invalid(`Invalid Token: ${member} is already in use`)
    }
    if (login === undefined && request.authMethod) throw invalid('AuthMethod field is disallowed outside of login')
    const now = clock.nowMs()
    const expirationTime = expiryOf(request, now)
    const { loginMeta, joinTokenId, joinedHost } = request
    return this.#write(
      () => ({
        ...this.#content(request),
        accessorId: (request.accessorId || randomUUID()).toLowerCase(),
        secretId: request.secretId || randomUUID(),
        createTime: new Date(now).toISOString(),
        ...(login !== undefined && { authMethod: login }),
        ...(loginMeta && { loginMeta }),
        ...(joinTokenId && { joinTokenId }),
        ...(joinedHost && { joinedHost }),
        ...(expirationTime !== undefined && { expirationTime }),
      }),
      login,
      consumed,
    )
  }

  /** Creates the token of a link to the web UI. It has the permissions of the token with this secret, and is valid only while that one is. */
  createLink(secretId: string): Promise<AclToken> {
    return this.#createSignIn(this.#ownerBySecret(secretId), 'link')
  }

  /** Replaces the token of a link by that of a session, so that the browser's history holds no valid secret. */
  async signIn(linkSecretId: string): Promise<AclToken> {
    const [link, owner] = [this.bySecret(linkSecretId), this.#ownerBySecret(linkSecretId)]
    if (!link?.signIn?.isLink) throw new MeshError('bad-request', 'this is not the token of a sign-in link; to get a link, run: isthmus ui')
    // The deletion succeeds only once, so two concurrent uses of a link create only one session.
    if (!(await this.delete(link.accessorId))) throw unknownToken()
    return this.#createSignIn(owner, 'session')
  }

  /** Deletes the token of a session or a link. Returns false for any other token, which stays valid. */
  async signOut(secretId: string): Promise<boolean> {
    const token = this.#options.records.token(secretId)
    return token?.signIn ? this.delete(token.accessorId) : false
  }

  #ownerBySecret(secretId: string): AclToken {
    const token = this.bySecret(secretId)
    if (!token) throw unknownToken()
    return this.#options.records.ownerOf(token)!
  }

  #createSignIn(owner: AclToken, kind: keyof typeof signInTtlMs): Promise<AclToken> {
    const now = this.#options.clock.nowMs()
    // Client agents expire a cached token by its own time, so it must not be later than the owner's.
    const end = Math.min(now + signInTtlMs[kind], owner.expirationTime ? Date.parse(owner.expirationTime) : Infinity)
    const content = { description: `${owner.description || owner.accessorId} (web UI)`, local: owner.local }
    return this.#write(() => ({
      ...content,
      hash: contentHash(content),
      accessorId: randomUUID(),
      secretId: randomUUID(),
      createTime: new Date(now).toISOString(),
      expirationTime: new Date(end).toISOString(),
      signIn: { accessorId: owner.accessorId, createTime: owner.createTime, isLink: kind === 'link' },
    }))
  }

  async update(request: AclToken, cas?: number): Promise<AclToken> {
    const { records, clock } = this.#options
    const { accessorId } = request
    if (!isUuid(accessorId)) throw invalid('AccessorID is not a valid UUID')
    return this.#write(() => {
      const current = records.tokens.get(accessorId).value
      if (!current || isExpired(current, clock.nowMs())) throw invalid(`Cannot find token ${JSON.stringify(accessorId)}`)
      refuseSignIn(current, 'change')
      demandIndex('token', current, cas)
      if (request.secretId !== '' && request.secretId !== current.secretId) throw invalid("Changing a token's SecretID is not permitted")
      if (request.local !== current.local) throw invalid(`Cannot toggle local mode of ${accessorId}`)
      if (request.authMethod && request.authMethod !== current.authMethod) throw invalid(`Cannot change AuthMethod of ${accessorId}`)
      const { expirationTime } = request
      const sameEnd = !expirationTime || Date.parse(expirationTime) === Date.parse(current.expirationTime ?? '')
      if (request.expirationTtlMs || !sameEnd) throw invalid(`Cannot change expiration time of ${accessorId}`)
      return { ...current, ...this.#content(request), description: request.description }
    })
  }

  async clone(accessorId: string, description: string): Promise<AclToken> {
    const token = this.read(accessorId).value
    if (!token) throw unknownToken()
    refuseSignIn(token, 'clone')
    if (token.authMethod) throw invalid('Cannot clone a token created from an auth method')
    // A clone with a description of its own is not evicted with the original.
    const own = description && { description, joinTokenId: undefined, joinedHost: undefined }
    return this.create({ ...token, accessorId: '', secretId: '', ...own })
  }

  /** Returns the tokens that are recorded as expired before their time: the clock was ahead then, or is behind now. */
  expiredEarly(): AclToken[] {
    const { records, clock } = this.#options
    const early = [...records.expired].filter(([, expiry]) => isEarly(expiry, clock.nowMs()))
    return early.map(([accessorId]) => this.#shown(records.tokens.get(accessorId).value!))
  }

  /** Makes a token that expired early valid again, with its secret and its expiration time. */
  reinstate(accessorId: string): Promise<AclToken> {
    const { records, clock } = this.#options
    return this.#write(() => {
      const current = records.tokens.get(accessorId.toLowerCase()).value
      if (!current) throw new MeshError('not-found', `there is no token ${JSON.stringify(accessorId)}; create a new one`)
      const token = { ...current, hasExpired: undefined }
      if (isExpired(token, clock.nowMs()))
        throw new MeshError(
          'bad-request',
          `the token ${accessorId} ended at ${token.expirationTime}; create a new one, or correct the clock of this server if that is in the future`,
        )
      return token
    })
  }

  /** Returns false if there is no such token. */
  async delete(accessorId: string, cas?: number): Promise<boolean> {
    if (!isUuid(accessorId)) throw invalid('Accessor ID is missing or an invalid UUID')
    if (accessorId === anonymousAccessorId) throw invalid('Delete operation not permitted on the anonymous token')
    const { store, tables, records } = this.#options
    return commit(store, tables, (): Proposal<boolean> => {
      const token = records.tokens.get(accessorId).value
      if (!token) return { result: false }
      demandIndex('token', token, cas)
      return { result: true, ops: deletion(token), compare: [unchanged(keys.aclToken(accessorId), token)] }
    })
  }

  /** Returns the fields that a request may set, in their stored form. */
  #content(request: AclToken): Content {
    const { policies, roles } = this.#options.records
    const content = {
      description: request.description,
      policies: storedLinks('policy', request.policies, {
        byId: id => policies.get(id).value,
        byName: name => this.#options.records.policyNamed(name),
      }),
      roles: storedLinks('role', request.roles, { byId: id => roles.get(id).value, byName: name => this.#options.records.roleNamed(name) }),
      ...storedIdentities(request, 'token', request.local),
      local: request.local,
    }
    return { ...content, hash: contentHash(content) }
  }

  async #write(make: () => Omit<AclToken, 'createIndex' | 'modifyIndex'>, login?: string, consumed?: Consumed): Promise<AclToken> {
    let attempts = 0
    const { store, tables, records } = this.#options
    const accessorId = await commit(store, tables, (): Proposal<string> => {
      if (consumed && attempts++ > 0) throw new MeshError('conflict', 'another request has used the credential meanwhile')
      const token = make()
      const key = keys.aclToken(token.accessorId)
      const current = records.tokens.get(token.accessorId).value
      const method = login === undefined ? undefined : records.authMethods.get(login).value
      if (login !== undefined && !method)
        throw new MeshError('permission-denied', `ACL not found: auth method ${JSON.stringify(login)} not found`)
      return {
        result: token.accessorId,
        ops: [
          putRecord(key, token),
          ...(current ? [] : [putRecord(secretKey(token), { accessorId: token.accessorId })]),
          ...(consumed ? [consumed.op] : []),
        ],
        compare: [
          unchanged(key, current),
          ...(current ? [] : [{ key: secretKey(token), modRevision: 0 }]),
          ...(consumed ? [consumed.compare] : []),
          ...(method ? [unchanged(keys.aclAuthMethod(method.name), method)] : []),
        ],
      }
    })
    const written = this.read(accessorId).value
    if (!written) throw new MeshError('conflict', `token ${accessorId} was deleted as soon as it was written; make another one`)
    return written
  }

  #shown(token: AclToken): AclToken {
    const { policies, roles } = this.#options.records
    return {
      ...token,
      policies: shownLinks(token.policies, id => policies.get(id).value),
      roles: shownLinks(token.roles, id => roles.get(id).value),
    }
  }

  #schedule(): void {
    this.#timer?.cancel()
    if (this.#closed) return
    const { records, clock } = this.#options
    let next = records.expired.size > maxExpired ? -Infinity : Infinity
    for (const expiry of records.expiries.values()) if (expiry < next) next = expiry
    if (next === Infinity) return
    const leftMs = () => Math.max(0, next - clock.nowMs())
    this.#timer = whenDue(clock, leftMs, () => void this.#expire(), expiryPollMs)
  }

  /** Deletes the tokens whose auth method is gone. They remain if a server crashes between deleting a method and deleting its tokens. */
  async #reapOrphans(): Promise<void> {
    const { store, leaderStore = store, isLeading = () => true, tables, records, logger } = this.#options
    const orphans = records.tokens.list().value.filter(({ authMethod }) => authMethod && !records.authMethods.get(authMethod).value)
    if (orphans.length === 0) return
    if (!isLeading()) return this.#reapOrphansLater()
    try {
      for (const ops of batches(orphans.flatMap(deletion))) {
        const { revision } = await actingAs({ operation: 'auth-method delete' }, () => leaderStore.txn({ ops }))
        await tables.reached(revision)
      }
    } catch (error) {
      logger.warn({ tokens: orphans.length, error: messageOf(error) }, 'cannot delete the tokens of a deleted auth method; retrying')
      this.#reapOrphansLater()
    }
  }

  #reapOrphansLater(): void {
    this.#orphanTimer?.cancel()
    if (!this.#closed) this.#orphanTimer = this.#options.clock.after(retryMs, () => void this.#reapOrphans())
  }

  /** Marks due tokens as expired. A token from a login or a sign-in is deleted instead, because its holder can get a new one. */
  async #expire(): Promise<void> {
    const { store, leaderStore = store, isLeading = () => true, tables, records, clock, logger } = this.#options
    if (!isLeading()) return void (this.#timer = clock.after(retryMs, () => void this.#expire()))
    const now = clock.nowMs()
    const due = [...records.expiries].filter(([, expiry]) => !(now < expiry))
    const surplus = [...records.expired].sort((a, b) => b[1] - a[1]).slice(maxExpired)
    const batch = [...due, ...surplus].slice(0, batchTokens).flatMap(([accessorId]) => records.tokens.get(accessorId).value ?? [])
    const ops = batch.flatMap(token =>
      token.authMethod || token.signIn || token.hasExpired
        ? deletion(token)
        : putRecord(keys.aclToken(token.accessorId), { ...token, hasExpired: true }),
    )
    const compare = batch.map(token => unchanged(keys.aclToken(token.accessorId), token))
    try {
      if (batch.length > 0)
        await tables.reached((await actingAs({ operation: 'token expiry' }, () => leaderStore.txn({ ops, compare }))).revision)
      if (this.#closed) return
      this.#schedule()
    } catch (error) {
      if (this.#closed) return
      logger.warn(
        { tokens: batch.length, error: messageOf(error) },
        'cannot record the expiry of tokens; they stay rejected, and the write is retried',
      )
      this.#timer = clock.after(retryMs, () => void this.#expire())
    }
  }
}

const unknownToken = () => new MeshError('permission-denied', 'token does not exist: ACL not found')

function refuseSignIn({ accessorId, signIn }: AclToken, verb: string): void {
  if (signIn) throw invalid(`${accessorId} is a sign-in to the web UI with the token ${signIn.accessorId}; ${verb} that token instead`)
}

function secretKey({ secretId }: Pick<AclToken, 'secretId'>): string {
  return keys.aclSecret(storedDigest(secretId))
}

function deletion(token: AclToken): Op[] {
  return [
    { op: 'delete', key: keys.aclToken(token.accessorId) },
    { op: 'delete', key: secretKey(token) },
  ]
}

function expiryOf({ expirationTtlMs = 0, expirationTime }: AclToken, now: number): string | undefined {
  if (expirationTtlMs < 0) throw invalid(`Token Expiration TTL '${formatDuration(expirationTtlMs)}' should be > 0`)
  const isSet = expirationTime !== undefined && expirationTime !== ''
  if (expirationTtlMs > 0 && isSet) throw invalid('Token Expiration TTL and Expiration Time cannot both be set')
  if (expirationTtlMs === 0 && !isSet) return undefined
  const end = isSet ? Date.parse(expirationTime) : now + expirationTtlMs
  if (Number.isNaN(end))
    throw invalid(`ExpirationTime ${JSON.stringify(expirationTime)} is not a valid time; write it as 2026-01-31T12:00:00Z`)
  const left = end - now
  if (left < 0) throw invalid('ExpirationTime cannot be before CreateTime')
  if (left > tokenTtl.maxMs)
    throw invalid(`ExpirationTime cannot be more than ${formatDuration(tokenTtl.maxMs)} in the future (was ${formatDuration(left)})`)
  if (left < tokenTtl.minMs)
    throw invalid(`ExpirationTime cannot be less than ${formatDuration(tokenTtl.minMs)} in the future (was ${formatDuration(left)})`)
  // Return an RFC 3339 time exactly as it was written, because Terraform replaces a token whose time differs.
  const isStandard = isSet && /^\d{4}-\d\d-\d\dT(?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{1,9})?(?:Z|[+-]\d\d:\d\d)$/.test(expirationTime)
  // Date.parse also accepts a day that its month does not have.
  const day = isStandard && expirationTime.slice(0, 10)
  return day && new Date(day).toISOString().startsWith(day) ? expirationTime : new Date(end).toISOString()
}
