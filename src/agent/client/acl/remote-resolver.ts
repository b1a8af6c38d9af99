/**
 * Authorizes the requests to a client agent with the cluster's tokens. `learn` fetches a token's rules from a server, and `resolve` then
 * decides from memory. While no server is reachable, `down_policy` decides whether expired cache entries still apply, for at most
 * `maxExtendedMs`.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { anonymousAccessorId, managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { extendsTokens, maxExtendedMs, type AclMode, type DownPolicy } from '../../../mesh/acl/settings.ts'
import type { ClusterAcl } from '../../../wire/cluster/token-rules.ts'
import { aclModeTopic } from '../../identity/acl/acl-tables.ts'
import type { AgentTokens } from '../../identity/acl/agent-tokens.ts'
import type { Asking, Denials } from '../../identity/acl/denials.ts'
import type { Resolved, Resolver } from '../../identity/acl/resolver.ts'
import { recoverySource, RuleCompiler, ruleSource } from '../../identity/acl/rule-compiler.ts'
import { DeniedRequests } from './denied-requests.ts'
import type { TokenCache } from './token-cache.ts'
import { type KnownToken, RemoteTokens } from './remote-tokens.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface RemoteResolverOptions {
  link: Pick<ServerLink, 'isUp' | 'onChange' | 'call'>
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
  node: string
  /** `acl.token_ttl`, or the TTL of policies or roles if that is shorter. */
  ttlMs: number
  downPolicy: DownPolicy
  agentTokens: Pick<AgentTokens, 'isRecovery'>
  denials: Denials
  keptTokens?: TokenCache | undefined
  /** The cluster's ACL settings as stored before this start, if any. */
  cluster: ClusterAcl | undefined
  /** Called when open requests and streams must be authorized again. The callback must touch `aclModeTopic`, which they all depend on. */
  onChange: (cluster: ClusterAcl | undefined) => void
}

const maxSecretLength = 256

/** The ACL settings that apply until a server has reported the cluster's. They deny everything. */
const untold: ClusterAcl = { mode: 'enforce', defaultPolicy: 'deny', defaultIntentionPolicy: 'deny' }

const everything: Resolved = { authorizer: managementAuthorizer, accessorId: anonymousAccessorId, topics: [aclModeTopic] }

export class RemoteResolver implements Resolver {
  readonly #options: RemoteResolverOptions
  readonly #tokens: RemoteTokens
  readonly #denied: DeniedRequests
  readonly #compiler = new RuleCompiler()
  /** Compiled authorizers, keyed by the token's rules object. That object is replaced when the rules change. */
  readonly #resolved = new WeakMap<object, { defaultPolicy: string; resolved: Resolved | MeshError }>()

  constructor(options: RemoteResolverOptions) {
    this.#options = options
    this.#tokens = new RemoteTokens(options)
    this.#denied = new DeniedRequests(options)
  }

  /** Resolves once a server has reported the cluster's ACL mode, or the attempt to ask has failed. */
  start(): Promise<void> {
    return this.#tokens.start()
  }

  close(): void {
    this.#tokens.close()
    this.#denied.close()
  }

  get cluster(): ClusterAcl {
    return this.#tokens.cluster ?? untold
  }

  get mode(): AclMode {
    return this.cluster.mode
  }

  get deniesByDefault(): boolean {
    return this.mode === 'enforce' && this.cluster.defaultPolicy === 'deny'
  }

  async learn(secretId: string): Promise<void> {
    const secret = keyOf(secretId)
    if (secret.length > maxSecretLength) return
    if (this.mode === 'off') return this.#tokens.expect(secret)
    const known = this.#tokens.get(secret)
    if (known && this.#tokens.isFresh(known)) return
    const { downPolicy } = this.#options
    const asked = this.#tokens.ask(secret)
    // Use the expired entry without waiting. The server's response applies to later requests.
    if (known && this.#isExtended(known) && (downPolicy === 'async-cache' || this.#tokens.isFailing)) return
    await asked
  }

  resolve(secretId: string): Resolved | MeshError {
    const secret = keyOf(secretId)
    const known = this.#tokens.get(secret)
    const counts = known && (this.#tokens.isValid(known) || this.#isExtended(known))
    const found = counts ? this.#judged(known) : undefined
    if (found && !(found instanceof MeshError)) return found
    if (this.#options.agentTokens.isRecovery(secretId)) return this.#recovery()
    if (found) return found
    if (secret.length > maxSecretLength) return unknown()
    return this.#options.downPolicy === 'allow' ? everything : unanswered()
  }

  noteDenied(asking: Asking, permissions: readonly Permission[], isDenied: boolean): void {
    // Without a server, the agent cannot tell whether the token exists, so this is not reported as a denial.
    if (asking.accessorId === '' && this.#tokens.isFailing) return
    this.#options.denials.note(asking, permissions, isDenied)
    this.#denied.note(asking, permissions, isDenied)
  }

  #isExtended(known: KnownToken): boolean {
    return extendsTokens(this.#options.downPolicy) && known.rules.refusal === undefined && this.#tokens.ageMs(known) < maxExtendedMs
  }

  #judged({ rules }: KnownToken): Resolved | MeshError {
    if (rules.refusal !== undefined) return new MeshError('permission-denied', rules.refusal)
    if (this.#tokens.isExpired(rules)) return unknown()
    const { defaultPolicy } = this.cluster
    const before = this.#resolved.get(rules)
    if (before?.defaultPolicy === defaultPolicy) return before.resolved
    const resolved = this.#compiled(rules)
    this.#resolved.set(rules, { defaultPolicy, resolved })
    return resolved
  }

  #compiled({ accessorId, rules }: KnownToken['rules']): Resolved | MeshError {
    const sources = rules.map(({ key, text }) => ruleSource(key, text))
    for (const { key, rules: parse } of sources) {
      const parsed = parse()
      // Refuse the token instead of skipping the unreadable policy. The policy may have deny rules, without which the token would have too
      // many permissions.
      if (!parsed.ok) return new MeshError('permission-denied', `Permission denied: policy ${key} cannot be read: ${parsed.problem}`)
    }
    return { authorizer: this.#compiler.compile(sources, this.cluster.defaultPolicy), accessorId, topics: [aclModeTopic] }
  }

  #recovery(): Resolved {
    const authorizer = this.#compiler.compile([recoverySource(this.#options.node)], this.cluster.defaultPolicy)
    return { authorizer, accessorId: 'agent-recovery', topics: [aclModeTopic] }
  }
}

/** Normalizes a secret: both '' and 'anonymous' name the anonymous token. */
function keyOf(secret: string): string {
  return secret === 'anonymous' ? '' : secret
}

function unknown(): MeshError {
  return new MeshError('permission-denied', 'ACL not found')
}

function unanswered(): MeshError {
  return new MeshError('unavailable', 'no server is available to resolve this token; try again when this agent reaches one, see its log')
}
