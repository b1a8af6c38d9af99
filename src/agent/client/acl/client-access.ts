/**
 * Access control of a client agent: the cluster's ACL mode, the agent's own tokens, and the token resolver. The mode is saved in the
 * agent's store, so that ACLs stay enforced when the agent starts while no server is reachable.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import type { AclMode, AclSettings } from '../../../mesh/acl/settings.ts'
import { ClusterAcl } from '../../../wire/cluster/token-rules.ts'
import type { AccessControlOptions } from '../../identity/acl/access-control.ts'
import { aclModeTopic } from '../../identity/acl/acl-tables.ts'
import type { AgentAccess } from '../../identity/acl/agent-access.ts'
import { AgentTokenCheck } from '../../identity/acl/agent-token-check.ts'
import { AgentTokens } from '../../identity/acl/agent-tokens.ts'
import { Denials } from '../../identity/acl/denials.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Change } from '../../state/catalog/records.ts'
import type { PrivateTable } from '../../state/catalog/tables/tables.ts'
import type { Topics } from '../../state/catalog/tables/topics.ts'
import type { TokenCache } from './token-cache.ts'
import { RemoteResolver } from './remote-resolver.ts'
import type { ServerLink } from '../link/server-link.ts'
import type { CheckDefinition } from '../../../mesh/catalog/check.ts'
import type { NodeSet } from '../../../wire/cluster/node-link.ts'
import { isCoveredByService } from '../../nodes/local/token-catalog.ts'

/** The ACL settings that a server last reported. Each write of this record makes the agent authorize open requests and streams again. */
export class KeptClusterAcl implements PrivateTable {
  readonly prefix = 'acl/mode/'
  readonly #topics: Topics
  value: ClusterAcl | undefined

  constructor(topics: Topics) {
    this.#topics = topics
  }

  apply({ value }: Change): void {
    this.value = ClusterAcl.safeParse(value).data
    this.#topics.touch(aclModeTopic)
  }

  clear(): void {
    this.value = undefined
  }
}

export interface ClientAccessOptions {
  link: ServerLink
  store: Pick<AccessControlOptions['store'], 'txn' | 'seal'>
  /** The stored ACL settings, from this agent's tables. */
  kept: KeptClusterAcl
  /** Disk cache of token permissions. Without it, they are cached in memory only. */
  keptTokens?: TokenCache | undefined
  settings: AclSettings
  dataDir: string | undefined
  node: string
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
}

export class ClientAccess implements AgentAccess {
  readonly #options: ClientAccessOptions
  readonly settings: AclSettings
  readonly denials: Denials
  readonly agentTokens: AgentTokens
  readonly resolver: RemoteResolver
  readonly #ownTokens: AgentTokenCheck

  constructor(options: ClientAccessOptions) {
    const { settings, kept, dataDir, store } = options
    this.#options = options
    this.settings = settings
    this.denials = new Denials(options)
    this.agentTokens = new AgentTokens(settings, dataDir, store.seal)
    const { ttlMs, downPolicy } = settings.remote
    const { denials, agentTokens } = this
    const onChange = (cluster: ClusterAcl | undefined) => void this.#keep(cluster)
    this.resolver = new RemoteResolver({ ...options, ttlMs, downPolicy, agentTokens, denials, cluster: kept.value, onChange })
    this.#ownTokens = new AgentTokenCheck({ ...options, agentTokens, resolver: this.resolver })
  }

  /** Resolves once a server has reported the cluster's ACL mode, or the attempt to ask has failed. */
  async start(): Promise<void> {
    await this.resolver.start()
    await this.#ownTokens.run()
    const { enabled } = this.settings
    if (enabled === undefined || enabled === (this.mode !== 'off')) return
    const facts = { mode: this.mode, configured: `acl.enabled = ${enabled}` }
    this.#options.logger.warn(facts, 'the ACL mode of the cluster overrides acl.enabled of this agent')
  }

  close(): void {
    this.resolver.close()
  }

  get mode(): AclMode {
    return this.resolver.mode
  }

  get defaultPolicy(): DefaultPolicy {
    return this.mode === 'off' ? this.defaultIntentionPolicy : this.resolver.cluster.defaultPolicy
  }

  get defaultIntentionPolicy(): DefaultPolicy {
    return this.resolver.cluster.defaultIntentionPolicy
  }

  get hasLoopbackDns(): boolean {
    return this.resolver.cluster.hasLoopbackDns === true
  }

  setAgentToken(name: string, secret: string): void {
    this.agentTokens.set(name, secret)
    void this.#ownTokens.run()
  }

  /** Applies the tokens of a reloaded configuration. */
  reload(settings: Pick<AclSettings, 'tokens'>): void {
    this.agentTokens.reload(settings)
    void this.#ownTokens.run()
  }

  /** Returns the token that registers a service or check of a configuration file. `own` is the token in its definition, if any. */
  registrationToken(own = ''): string {
    return own || this.agentTokens.get('configFileServiceRegistration') || this.agentTokens.get('default')
  }

  /**
   * Returns the ACL token for each node check in the configuration files. The `agent` token is meant for the node, so it takes precedence
   * over the default token.
   */
  checkTokens(checks: readonly CheckDefinition[]): NodeSet['checkTokens'] {
    const { agentTokens } = this
    const otherwise = agentTokens.get('configFileServiceRegistration') || agentTokens.get('agent') || agentTokens.get('default')
    return checks
      .filter(each => !isCoveredByService(each))
      .map(({ id, name = '', token }) => ({ checkId: id || name, token: token || otherwise }))
  }

  async #keep(cluster: ClusterAcl | undefined): Promise<void> {
    void this.#ownTokens.run()
    if (!cluster) return
    try {
      await this.#options.store.txn({ ops: [putRecord(keys.aclMode(), cluster)] })
    } catch (error) {
      this.#options.logger.warn(
        { error: messageOf(error) },
        'the ACL mode of the cluster cannot be stored; in-flight requests are unaffected',
      )
    }
  }
}
