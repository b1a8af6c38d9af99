/**
 * The ACL records in memory. Only `agent/identity/acl` has these tables, so that no other module can read a token's secret. A token is found by a
 * keyed digest of its secret, so that the time of a lookup does not depend on how much of a guessed secret is right.
 */
import { createHash, hash, randomBytes } from 'node:crypto'
import * as z from 'zod'
import { AclPolicy, AclRole, AclToken, AuthMethod, BindingRule } from '../../../mesh/acl/records.ts'
import type { DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import { aclModes, type AclMode } from '../../../mesh/acl/settings.ts'
import { RecordTable } from '../../state/catalog/tables/record-table.ts'
import type { Change } from '../../state/catalog/records.ts'
import { migrateToken } from '../../state/catalog/text-migration.ts'
import type { PrivateTable } from '../../state/catalog/tables/tables.ts'
import type { Topics } from '../../state/catalog/tables/topics.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'

/** The digest in the key of a secret's record, which ensures that no two tokens have the same secret. */
export function storedDigest(secretId: string): string {
  return createHash('sha256').update(secretId).digest('hex')
}

const maxFound = 4096

/** Topic that changes with the ACL mode. Every result that depends on permissions must depend on this topic. */
export const aclModeTopic = 'acl-mode'

/** Adds `hasExpired`, which exists only in the store: the API does not show expired tokens. */
const StoredToken = AclToken.extend({ hasExpired: z.boolean().optional() })
export type StoredToken = z.infer<typeof StoredToken>

export class AclTables {
  readonly #topics: Topics
  readonly tokens: RecordTable<StoredToken>
  readonly policies: RecordTable<AclPolicy>
  readonly roles: RecordTable<AclRole>
  readonly authMethods: RecordTable<AuthMethod>
  readonly bindingRules: RecordTable<BindingRule>
  readonly #bootstrap: RecordTable<{ accessorId: string; modifyIndex: number }>
  readonly partition: string
  /** The tables of the default partition. Only they have the mode and the bootstrap. */
  readonly cluster: AclTables
  readonly #key: string
  /** Used only in `cluster`: maps the digest of a secret to the tables of its partition. `#foundElsewhere` caches that, like `#found`. */
  readonly #elsewhere = new Map<string, AclTables>()
  readonly #foundElsewhere = new Map<string, AclTables>()
  readonly #accessorsElsewhere = new Map<string, AclTables>()
  readonly #bySecret = new Map<string, string>()
  /**
   * Cache of tokens by their secrets, because the digest costs more than the rest of an authorization. It is cleared when a token changes.
   * A lookup is safe from timing attacks here, too: unknown secrets are not cached, and Map hashes strings with a random seed of the
   * process.
   */
  readonly #found = new Map<string, AclToken>()
  /** When tokens expire (wall clock, ms), by accessor. Has only tokens that expire. */
  readonly expiries = new Map<string, number>()
  /** Expiration times of the tokens whose expiry is recorded, by accessor. These tokens are not in `expiries`. */
  readonly expired = new Map<string, number>()
  /** Undefined in a cluster whose mode was never set. */
  mode: AclMode | undefined
  /** The default policy. It is stored with the mode, so that a configuration without an `acl` block does not fall back to `allow`. */
  defaultPolicy: DefaultPolicy | undefined
  /** True if the cluster was created with loopback DNS. */
  hasLoopbackDns = false
  /** Increases with each change of policies, roles and the mode. Authorizers that were compiled before may be outdated. */
  rulesVersion = 0

  constructor(topics: Topics, other?: { partition: string; cluster: AclTables }) {
    this.partition = other?.partition ?? defaultPartition
    this.cluster = other?.cluster ?? this
    this.#key = other ? other.cluster.#key : randomBytes(32).toString('hex')
    this.#topics = topics
    this.tokens = new RecordTable(topics, 'acl-token')
    this.policies = new RecordTable(topics, 'acl-policy')
    this.roles = new RecordTable(topics, 'acl-role')
    this.authMethods = new RecordTable(topics, 'acl-auth-method')
    this.bindingRules = new RecordTable(topics, 'acl-binding-rule')
    this.#bootstrap = new RecordTable(topics, 'acl-bootstrap')
  }

  /** Returns all ACL tables for the catalog's `Tables`, which forwards the changes of the store to them. */
  all(): PrivateTable[] {
    const table = (prefix: string, schema: z.ZodType, apply: (change: Change) => void, clear: () => void): PrivateTable => ({
      prefix,
      apply: change => apply(repaired(schema, change)),
      clear,
    })
    const rules = (prefix: string, schema: z.ZodType, records: RecordTable<AclPolicy> | RecordTable<AclRole>) =>
      table(
        prefix,
        schema,
        change => this.#applyRules(records, change),
        () => records.clear(),
      )
    const plain = (prefix: string, schema: z.ZodType, records: RecordTable<AuthMethod> | RecordTable<BindingRule>) =>
      table(
        prefix,
        schema,
        change => records.apply(change),
        () => records.clear(),
      )
    return [
      rules('acl/policy/', AclPolicy, this.policies),
      rules('acl/role/', AclRole, this.roles),
      table(
        'acl/token/',
        StoredToken,
        change => this.#applyToken(change),
        () => this.#clearTokens(),
      ),
      plain('acl/auth-method/', AuthMethod, this.authMethods),
      plain('acl/binding-rule/', BindingRule, this.bindingRules),
      { prefix: 'acl/mode/', apply: change => this.#applyMode(change), clear: () => (this.mode = this.defaultPolicy = undefined) },
      { prefix: 'dns/', apply: change => this.#applyLoopbackDns(change), clear: () => (this.hasLoopbackDns = false) },
      { prefix: 'acl/bootstrap/', apply: change => this.#bootstrap.apply(change), clear: () => this.#bootstrap.clear() },
    ]
  }

  token(secretId: string): AclToken | undefined {
    const known = this.#found.get(secretId)
    if (known) return known
    const accessorId = this.#bySecret.get(this.#digest(secretId))
    const token = accessorId === undefined ? undefined : this.tokens.get(accessorId).value
    if (token) {
      if (this.#found.size >= maxFound) this.#found.clear()
      this.#found.set(secretId, token)
    }
    return token
  }

  /** Returns the token whose permissions apply: `token` itself, or the one that it signs in with. Undefined if that one is deleted. */
  ownerOf(token: StoredToken): StoredToken | undefined {
    if (!token.signIn) return token
    const owner = this.tokens.get(token.signIn.accessorId).value
    return owner?.createTime === token.signIn.createTime ? owner : undefined
  }

  /** Whether neither the token nor its owner has expired or was deleted. */
  isValid(token: StoredToken, nowMs: number): boolean {
    const owner = this.ownerOf(token)
    return owner !== undefined && !isExpired(token, nowMs) && (owner === token || !isExpired(owner, nowMs))
  }

  /** Whether a token of any partition has this accessor or secret. Logs name a token by its accessor alone. */
  isInUse(id: string): boolean {
    const accessorId = id.toLowerCase()
    const { cluster } = this
    return cluster.#accessorsElsewhere.has(accessorId) || !!cluster.tokens.get(accessorId).value || !!this.holderOf(id)
  }

  /** The tables of the partition that has a token with this secret. */
  holderOf(secretId: string): AclTables | undefined {
    const { cluster } = this
    const known = cluster.#foundElsewhere.get(secretId)
    if (known) return known
    if (cluster.token(secretId)) return cluster
    const holder = cluster.#elsewhere.size === 0 ? undefined : cluster.#elsewhere.get(this.#digest(secretId))
    if (cluster.#foundElsewhere.size >= maxFound) cluster.#foundElsewhere.clear()
    if (holder) cluster.#foundElsewhere.set(secretId, holder)
    return holder
  }

  policyNamed(name: string): AclPolicy | undefined {
    return named(this.policies, name)
  }

  roleNamed(name: string): AclRole | undefined {
    return named(this.roles, name)
  }

  /** The first management token, and the revision of the bootstrap. Undefined before the bootstrap. */
  bootstrapped(): { accessorId: string; modifyIndex: number } | undefined {
    return this.#bootstrap.get('done').value
  }

  #applyMode({ value }: Change): void {
    // Fail closed: an unreadable record means the mode `enforce` and the default policy `deny`.
    const { mode, defaultPolicy } = (value ?? {}) as { mode?: unknown; defaultPolicy?: unknown }
    const known = aclModes.find(each => each === mode)
    this.mode = value === undefined ? undefined : (known ?? 'enforce')
    this.defaultPolicy =
      value === undefined || (known && defaultPolicy === undefined) ? undefined : defaultPolicy === 'allow' ? 'allow' : 'deny'
    this.rulesVersion += 1
    this.#topics.touch(aclModeTopic)
  }

  #applyLoopbackDns({ value }: Change): void {
    this.hasLoopbackDns = value !== undefined
    this.#topics.touch(aclModeTopic)
  }

  #applyRules(table: RecordTable<AclPolicy> | RecordTable<AclRole>, change: Change): void {
    this.rulesVersion += 1
    table.apply(change)
  }

  #applyToken(change: Change): void {
    this.#found.clear()
    this.cluster.#foundElsewhere.clear()
    const before = this.tokens.get(change.path[0]!).value
    // A restore may give the secret to another token before it deletes this one.
    const digest = before?.secretId && this.#digest(before.secretId)
    if (digest && this.#bySecret.get(digest) === before.accessorId) this.#forget(digest)
    this.tokens.apply(change.value === undefined ? change : { ...change, value: migrateToken(change.value as AclToken) })
    const after = this.tokens.get(change.path[0]!).value
    this.expiries.delete(change.path[0]!)
    this.expired.delete(change.path[0]!)
    if (after?.expirationTime) (after.hasExpired ? this.expired : this.expiries).set(change.path[0]!, Date.parse(after.expirationTime))
    if (!after?.secretId) return
    const next = this.#digest(after.secretId)
    this.#bySecret.set(next, after.accessorId)
    if (this === this.cluster) return
    this.cluster.#elsewhere.set(next, this)
    this.cluster.#accessorsElsewhere.set(after.accessorId, this)
  }

  #forget(digest: string): void {
    const accessorId = this.#bySecret.get(digest)!
    if (this.cluster.#accessorsElsewhere.get(accessorId) === this) this.cluster.#accessorsElsewhere.delete(accessorId)
    this.#bySecret.delete(digest)
    if (this.cluster.#elsewhere.get(digest) === this) this.cluster.#elsewhere.delete(digest)
  }

  #clearTokens(): void {
    this.tokens.clear()
    this.#found.clear()
    this.cluster.#foundElsewhere.clear()
    for (const digest of this.#bySecret.keys()) this.#forget(digest)
    this.expiries.clear()
    this.expired.clear()
    this.rulesVersion += 1
  }

  #digest(secretId: string): string {
    return hash('sha256', this.#key + secretId, 'hex')
  }
}

export function isExpired({ expirationTime, hasExpired }: Pick<StoredToken, 'expirationTime' | 'hasExpired'>, nowMs: number): boolean {
  return hasExpired === true || (expirationTime !== undefined && expirationTime !== '' && !(nowMs < Date.parse(expirationTime)))
}

/** Replaces a damaged record by an empty one with its id, so that the others can be loaded. A damaged policy has invalid rules, which deny requests. */
function repaired(schema: z.ZodType, change: Change): Change {
  if (change.value === undefined) return change
  const [id] = change.path
  const parsed = schema.safeParse(change.value)
  const record = (parsed.success ? parsed.data : schema.parse(schema === AclPolicy ? { rules: 'damaged' } : {})) as Record<string, unknown>
  const key = ['accessorId', 'id', 'name'].find(each => each in record)!
  return { ...change, value: { ...record, [key]: record[key] || id } }
}

function named<T extends { name: string }>(table: RecordTable<T>, name: string): T | undefined {
  const wanted = name.toLowerCase()
  return table.find(each => each.name.toLowerCase() === wanted)
}
