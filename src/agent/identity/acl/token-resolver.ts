/**
 * Resolves a token of any partition to its permissions in one partition. Rules are compiled once for each distinct set of policies. The
 * result is cached by the token's record, which is replaced when the token changes. A change of any policy or role invalidates the cache.
 */
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { anonymousAccessorId, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import {
  nodeIdentityRules,
  noRightsRules,
  partitionManagement,
  reservedIds,
  serviceIdentityRules,
} from '../../../mesh/acl/builtin-policies.ts'
import type { DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import type { AclPolicy, AclRole, AclToken, Grants } from '../../../mesh/acl/records.ts'
import { parseRules, type ParsedRules, type PartitionRules } from '../../../mesh/acl/rules.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import type { AclMode } from '../../../mesh/acl/settings.ts'
import { aclModeTopic, type AclTables } from './acl-tables.ts'
import type { AgentTokens } from './agent-tokens.ts'
import type { Asking, Denials } from './denials.ts'
import type { Resolved, Resolver } from './resolver.ts'
import { recoverySource, RuleCompiler, ruleSource, type RuleSource } from './rule-compiler.ts'
import { isAbout, rulesIn, rulesText } from '../../../mesh/acl/partition-rules.ts'
import { foreignTopic } from '../../state/catalog/tables/topics.ts'
import { templateRules } from '../../../mesh/acl/templates.ts'

export interface TokenResolverOptions {
  records: AclTables
  agentTokens: Pick<AgentTokens, 'isRecovery'>
  configuredDefault: DefaultPolicy | undefined
  /** Whether this server's configuration allows loopback DNS. */
  grantsLoopbackDns?: boolean
  datacenter: string
  node: string
  clock: Clock
  denials: Denials
  /** Waits until the tables have the writes of the other servers. Undefined for a single server. */
  catchUp?: (() => Promise<void> | undefined) | undefined
  /** True while the ACL records may be too stale to authorize requests. */
  isOutdated?: (() => boolean) | undefined
}

/** A token with more policies and roles than this watches the whole tables instead of each record. */
const maxTopics = 64

/** The rules of a token, from which a client agent compiles the same permissions. */
export interface TokenRules {
  accessorId: string
  sources: readonly RuleSource[]
  /** When the token expires, in RFC 3339. */
  expirationTime: string | undefined
  topics: readonly string[]
  reaches?: Resolved['reaches']
}

/**
 * One compiler per cluster, because most partitions have the same rules. So the key of a `RuleSource` must identify its text across all
 * partitions.
 */
const compilers = new WeakMap<AclTables, RuleCompiler>()
const parsedPolicies = new WeakMap<AclPolicy, ParsedRules>()
const management = ruleSource(partitionManagement.name, partitionManagement.rules)

const noRights = ruleSource('no rights', noRightsRules)

const loopbackDns = ruleSource('loopback DNS', templateRules({ templateName: 'builtin/dns' }))

const outdated = () =>
  new MeshError(
    'invalid',
    'No cluster leader: this server is cut off from the store, and its acl.down_policy refuses all tokens by now; ask another server',
  )

export class TokenResolver implements Resolver {
  readonly #options: TokenResolverOptions
  readonly #resolved = new WeakMap<AclToken, { version: number; owner: AclToken | undefined; resolved: Resolved | MeshError }>()
  /** The permissions of loopback DNS, by those of the anonymous token. */
  readonly #ofLoopbackDns = new WeakMap<Resolved, Resolved>()
  readonly #compiler: RuleCompiler

  readonly learn: Resolver['learn']

  constructor(options: TokenResolverOptions) {
    this.#options = options
    const { records, catchUp } = options
    this.#compiler = compilers.get(records.cluster) ?? new RuleCompiler()
    compilers.set(records.cluster, this.#compiler)
    this.learn =
      catchUp &&
      (async secret => {
        if (this.mode === 'off' || secret === '' || records.holderOf(secret)) return
        await catchUp()?.catch(() => {})
      })
  }

  get mode(): AclMode {
    return this.#options.records.cluster.mode ?? 'off'
  }

  /** The policy that applies where no rule matches. The configuration overrides the value in the cluster's store. */
  get defaultPolicy(): DefaultPolicy {
    return this.#options.configuredDefault ?? this.#options.records.cluster.defaultPolicy ?? 'allow'
  }

  get deniesByDefault(): boolean {
    return this.mode === 'enforce' && this.defaultPolicy === 'deny'
  }

  noteDenied(asking: Asking, permissions: readonly Permission[], isDenied: boolean): void {
    this.#options.denials.note(asking, permissions, isDenied)
  }

  resolve(secret: string): Resolved | MeshError {
    const { records, agentTokens, clock, isOutdated } = this.#options
    if (isOutdated?.()) return agentTokens.isRecovery(secret) ? this.#recovery() : outdated()
    if (secret === '' || secret === 'anonymous') return this.#anonymous()
    const home = records.holderOf(secret)
    const token = home?.token(secret)
    if (!home || !token) return agentTokens.isRecovery(secret) ? this.#recovery() : this.#unknown()
    if (!home.isValid(token, clock.nowMs())) return this.#unknown()
    return this.#ofToken(token, home)
  }

  /**
   * Returns the permissions of a DNS server on loopback that has no token; undefined if the cluster does not grant any. They are those of
   * the anonymous token together with the template `builtin/dns`, so a rule that denies a service to anonymous requests also hides it there.
   */
  resolveLoopbackDns(): Resolved | undefined {
    const { records, grantsLoopbackDns } = this.#options
    if (!grantsLoopbackDns || !records.cluster.hasLoopbackDns) return undefined
    const anonymous = this.resolve('')
    if (anonymous instanceof MeshError) return undefined
    return this.#ofLoopbackDns.getOrInsertComputed(anonymous, () => {
      const rules = this.rulesOf('')
      if (rules instanceof MeshError) return anonymous
      const authorizer = this.#compile([...rules.sources, loopbackDns])
      return { ...anonymous, authorizer, hidesNodeMeta: !anonymous.authorizer.allowsAll('node', 'read') }
    })
  }

  /** The permissions of a token by its accessor. Undefined if there is no such token, or if one of its policies cannot be parsed. */
  authorizerOf(accessorId: string): Authorizer | undefined {
    const { records } = this.#options
    const home = [records, records.cluster].find(each => each.tokens.get(accessorId).value)
    const resolved = home && this.#ofToken(home.tokens.get(accessorId).value!, home)
    return resolved instanceof MeshError ? undefined : resolved?.authorizer
  }

  /** Returns the rules of a token for a client agent. This server's recovery token is not valid there. */
  rulesOf(secret: string): TokenRules | MeshError {
    const { records, clock } = this.#options
    const isAnonymous = secret === '' || secret === 'anonymous'
    const anonymous = isAnonymous ? records.cluster.tokens.get(anonymousAccessorId) : undefined
    const home = anonymous ? records.cluster : records.holderOf(secret)
    const token = anonymous ? anonymous.value : home?.token(secret)
    if (home && token && home.isValid(token, clock.nowMs())) return this.#rulesOf(token, home)
    if (!anonymous) return this.#unknown()
    return {
      accessorId: anonymousAccessorId,
      sources: [],
      expirationTime: undefined,
      topics: this.#topics(anonymous.topics, records.cluster),
    }
  }

  #unknown(): MeshError {
    const hint = this.#options.records.cluster.bootstrapped()
      ? ''
      : 'ACL system must be bootstrapped before making any requests that require authorization: '
    return new MeshError('permission-denied', `${hint}ACL not found`)
  }

  #anonymous(): Resolved | MeshError {
    const { cluster } = this.#options.records
    const token = cluster.tokens.get(anonymousAccessorId)
    if (token.value) return this.#ofToken(token.value, cluster)
    return { authorizer: this.#compile([]), accessorId: anonymousAccessorId, topics: this.#topics(token.topics, cluster) }
  }

  /** Resolves the agent's recovery token, which works even if all tokens of the cluster are lost. */
  #recovery(): Resolved {
    const { records, node } = this.#options
    const authorizer = this.#compile([records === records.cluster ? recoverySource(node) : noRights])
    return { authorizer, accessorId: 'agent-recovery', topics: [aclModeTopic] }
  }

  #ofToken(token: AclToken, home: AclTables): Resolved | MeshError {
    const version = home.rulesVersion + home.cluster.rulesVersion
    const owner = home.ownerOf(token)
    const known = this.#resolved.get(token)
    if (known?.version === version && known.owner === owner) return known.resolved
    const resolved = this.#determine(token, home)
    this.#resolved.set(token, { version, owner, resolved })
    return resolved
  }

  #determine(token: AclToken, home: AclTables): Resolved | MeshError {
    const rules = this.#rulesOf(token, home)
    if (rules instanceof MeshError) return rules
    const { sources, accessorId, topics, reaches } = rules
    const resolved = { authorizer: this.#compile(sources), accessorId, topics }
    return home === home.cluster ? { ...resolved, ...(reaches && { reaches }) } : { ...resolved, partition: home.partition }
  }

  /**
   * Collects the rules of a token that apply in this partition. `home` is the token's own partition. Only tokens of the default partition
   * can have permissions in another one.
   */
  #rulesOf(token: AclToken, home: AclTables): TokenRules | MeshError {
    const { records } = this.#options
    const isHome = home === records
    const owner = home.ownerOf(token)
    if (!owner) return this.#unknown()
    const roles = (owner.roles ?? []).map(({ id }) => home.roles.get(id))
    const grants: Grants[] = [owner, ...roles.flatMap(({ value }): AclRole[] => (value ? [value] : []))]
    const policies = [...new Set(grants.flatMap(each => (each.policies ?? []).map(({ id }) => id)))].map(id => home.policies.get(id))
    const sources = isHome ? grants.flatMap(each => this.#identities(each)) : []
    const blocks: PartitionRules[] = []
    let reachesAll = this.defaultPolicy === 'allow'
    for (const { value: policy } of policies) {
      if (policy === undefined || !this.#counts(policy.datacenters)) continue
      const parsed = this.#parse(policy)
      // Refuse the token instead of skipping the policy: the policy may contain denials, without which the token would have too many
      // permissions.
      if (!parsed.ok) return new MeshError('permission-denied', `Permission denied: policy ${policy.id} cannot be read: ${parsed.problem}`)
      const isBuiltin = policy.id.startsWith(reservedIds)
      const key = `${policy.id}@${policy.modifyIndex}`
      reachesAll ||= isBuiltin
      blocks.push(...(parsed.rules.partitions ?? []))
      if (isBuiltin && policy.rules === management.text && home !== home.cluster) sources.push(management)
      else if (isBuiltin || (isHome && !parsed.rules.partitions)) sources.push({ key, text: policy.rules, rules: () => parsed })
      else if (parsed.rules.partitions)
        sources.push(ruleSource(`${key} in ${records.partition}`, rulesText(rulesIn(parsed.rules, records.partition, isHome))))
    }
    const topics = [...roles, ...policies].flatMap(each => each.topics)
    const ofTokens = [...new Set([token, owner])].flatMap(each => home.tokens.get(each.accessorId).topics)
    const own = [...ofTokens, ...(topics.length > maxTopics ? ['acl-role', 'acl-policy'] : topics)]
    const reaches = (partition: string) => reachesAll || blocks.some(each => isAbout(each, partition))
    return {
      accessorId: token.accessorId,
      sources: isHome || home === home.cluster ? sources : [noRights],
      expirationTime: token.expirationTime,
      topics: this.#topics(own, home),
      ...((reachesAll || blocks.length > 0) && { reaches }),
    }
  }

  #topics(own: readonly string[], home: AclTables): string[] {
    return [aclModeTopic, ...(home === this.#options.records ? own : own.map(topic => foreignTopic(home.partition, topic)))]
  }

  #counts(datacenters: readonly string[] | undefined): boolean {
    return !datacenters?.length || datacenters.some(each => each.toLowerCase() === this.#options.datacenter)
  }

  #identities({ serviceIdentities = [], nodeIdentities = [], templatedPolicies = [] }: Grants): RuleSource[] {
    return [
      ...serviceIdentities
        .filter(each => this.#counts(each.datacenters))
        .map(({ serviceName }) => ruleSource(`service ${serviceName}`, serviceIdentityRules(serviceName))),
      ...nodeIdentities
        .filter(each => this.#counts([each.datacenter]))
        .map(({ nodeName }) => ruleSource(`node ${nodeName}`, nodeIdentityRules(nodeName))),
      ...templatedPolicies
        .filter(each => this.#counts(each.datacenters))
        .map(each => ruleSource(`${each.templateName} ${each.templateVariables?.name ?? ''}`, templateRules(each))),
    ]
  }

  #parse(policy: AclPolicy): ParsedRules {
    const known = parsedPolicies.get(policy)
    if (known) return known
    const parsed = parseRules(policy.rules)
    parsedPolicies.set(policy, parsed)
    return parsed
  }

  #compile(sources: readonly RuleSource[]): Authorizer {
    return this.#compiler.compile(sources, this.defaultPolicy)
  }
}
