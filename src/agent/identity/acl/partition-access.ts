/**
 * Access control of one admin partition: its tokens, policies, roles and auth methods, and the authorization of requests to it. The mode
 * and the default policies apply to the whole cluster.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { partitionManagement } from '../../../mesh/acl/builtin-policies.ts'
import type { DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import { maxExtendedMs, type AclMode, type AclSettings } from '../../../mesh/acl/settings.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { cutOffMs } from '../../state/catalog/tables/table-feed.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import type { Op, Store } from '../../state/store/store.ts'
import { aclModeTopic, type AclTables } from './acl-tables.ts'
import type { AgentTokens } from './agent-tokens.ts'
import { Denials } from './denials.ts'
import { contentHash } from './grants.ts'
import { Logins } from './logins.ts'
import { Policies } from './policies.ts'
import { changedResolver, type Resolver } from './resolver.ts'
import { TokenResolver } from './token-resolver.ts'
import { Tokens } from './tokens.ts'

export interface PartitionAccessOptions {
  store: Store
  /** The leader's view of the store, used to record the expiry of tokens. */
  leaderStore?: Store
  isLeading?: () => boolean
  tables: Tables
  /** True if other servers also write to the store. */
  hasOtherServers?: boolean
  records: AclTables
  settings: AclSettings
  /** `default_intention_policy`, if the configuration sets it. */
  defaultIntentionPolicy: DefaultPolicy | undefined
  grantsLoopbackDns: boolean
  datacenter: string
  node: string
  clock: Clock
  logger: Logger
}

export class PartitionAccess {
  readonly #options: PartitionAccessOptions
  readonly settings: AclSettings
  readonly resolver: TokenResolver
  /** Replaces `resolver` for the DNS of an agent that uses loopback DNS. No request to the API may use it. */
  readonly loopbackResolver: Resolver
  readonly tokens: Tokens
  readonly policies: Policies
  readonly logins: Logins
  readonly denials: Denials

  constructor(options: PartitionAccessOptions, agentTokens: Pick<AgentTokens, 'isRecovery'>) {
    const { hasOtherServers, tables, settings } = options
    this.#options = options
    this.settings = settings
    this.tokens = new Tokens(options)
    this.policies = new Policies(options)
    this.logins = new Logins({ ...options, tokens: this.tokens })
    const denials = (this.denials = new Denials({ ...options, mode: () => this.mode }))
    const catchUp = hasOtherServers ? () => tables.catchUp() : undefined
    const { downPolicy, ttlMs } = settings.remote
    const trustedMs = downPolicy === 'deny' ? Math.max(ttlMs, cutOffMs) : maxExtendedMs
    const isOutdated = hasOtherServers ? () => tables.lagMs > trustedMs : undefined
    this.resolver = new TokenResolver({ ...options, agentTokens, denials, catchUp, isOutdated, configuredDefault: settings.defaultPolicy })
    const { resolver } = this
    this.loopbackResolver = changedResolver(resolver, {
      resolve: secretId => (secretId === '' ? resolver.resolveLoopbackDns() : undefined) ?? resolver.resolve(secretId),
    })
  }

  get mode(): AclMode {
    return this.resolver.mode
  }

  get hasLoopbackDns(): boolean {
    return this.resolver.resolveLoopbackDns()?.authorizer.allowsAny('service', 'read') ?? false
  }

  /** True once the cluster has had a management token. Until then, only callers on the agent's own machine may manage the ACL mode. */
  get isBootstrapped(): boolean {
    return this.#options.records.cluster.bootstrapped() !== undefined
  }

  /** The default policy that the API reports to clients: the ACL default, or the intention default while ACLs are off. */
  get defaultPolicy(): DefaultPolicy {
    return this.mode === 'off' ? this.defaultIntentionPolicy : this.resolver.defaultPolicy
  }

  /** The policy for calls between services that no intention matches. */
  get defaultIntentionPolicy(): DefaultPolicy {
    return this.#options.defaultIntentionPolicy ?? (this.mode === 'enforce' ? this.resolver.defaultPolicy : 'allow')
  }

  /** `defaultIntentionPolicy` with its topic, so that the snapshots of proxies are rebuilt when the ACL mode changes. */
  defaultIntention(): Reading<DefaultPolicy> {
    return this.#byMode(this.defaultIntentionPolicy)
  }

  /** True unless the ACL mode is `off`. The reading has the topic of the mode, so that snapshots are rebuilt when it changes. */
  isReporting(): Reading<boolean> {
    return this.#byMode(this.mode !== 'off')
  }

  #byMode<T>(value: T): Reading<T> {
    return { value, index: this.#options.tables.indexOf([aclModeTopic]), topics: [aclModeTopic] }
  }
}

/** Returns the writes that give a new partition its built-in management policy. */
export function firstAclRecords(): Op[] {
  const { id, ...named } = partitionManagement
  const content = { ...named, datacenters: [] }
  return [
    putRecord(keys.aclPolicy(id), { id, ...content, hash: contentHash(content) }),
    putRecord(keys.aclName('policy', named.name), { id }),
  ]
}
