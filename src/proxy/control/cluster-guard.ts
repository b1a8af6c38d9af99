/**
 * Keeps a proxy in the cluster whose rules it has, also after a restart. An agent that was started with the wrong data has
 * none of the proxy's intentions, and a server that was replaced by a restore lacks the revocations made since.
 *
 * Only the first snapshot of a connection is checked, so a proxy follows a restore that changes the trust domain while it is connected.
 */
import type { Logger } from '../../lib/log.ts'
import { plainText } from '../../lib/text/advice.ts'
import { partitionOf } from '../../mesh/names/partition-name.ts'
import { resourceKey, type Resources } from '../../mesh/plan/plan.ts'
import { names, type Roots, type Self } from '../../mesh/snapshot/snapshot.ts'
import { heldGenerationHeader } from '../../wire/proxies/internal-api.ts'
import { replacedAdvice } from '../../wire/cluster/replaced-server.ts'
import type { Cluster, KnownCluster } from './known-cluster.ts'

export class ClusterGuard {
  readonly #logger: Logger
  readonly #cacheFile: string | undefined
  readonly #known: KnownCluster | undefined
  #own: Self | undefined
  #generation = 0
  /** The problem of the last snapshot, so that each is logged once. */
  #problem: string | undefined

  /** `cacheFile` holds the plan with which the proxy would restart. A proxy without such a plan may have `known` instead. */
  constructor(logger: Logger, cacheFile: string | undefined, known?: KnownCluster) {
    this.#known = known
    this.#logger = logger
    this.#cacheFile = cacheFile
  }

  /** Headers for the snapshot request. */
  get headers(): Record<string, string> {
    const cluster = this.#cluster
    return cluster?.generation ? { [heldGenerationHeader]: `${cluster.trustDomain} ${cluster.generation}` } : {}
  }

  /** The cluster of the plan in force. Before the first plan, the stored one is read each time, so that deleting its file has effect. */
  get #cluster(): Cluster | undefined {
    return this.#own ? { trustDomain: this.#own.trustDomain, generation: this.#generation } : this.#known?.load()
  }

  /** Call this with each plan that comes into force. */
  follow(self: Self, roots: Roots | undefined): void {
    this.#generation = roots?.generation ?? (self.trustDomain === this.#own?.trustDomain ? this.#generation : 0)
    this.#own = self
    if (!self.isTemporary) this.#known?.save(this.#cluster!)
  }

  /** True if the latest snapshot was refused. The log then has the remedy. */
  get isRefusing(): boolean {
    return this.#problem !== undefined
  }

  /** Returns why the snapshot must not be used, if so. A proxy that was just restarted may move to another partition of its cluster. */
  refusal(resources: Resources, isRestarted: boolean): string | undefined {
    const [problem, advice] = this.#conflict(resources, isRestarted) ?? []
    if (problem !== undefined && problem !== this.#problem) this.#logger.error({ ...this.#cluster, problem }, advice)
    return (this.#problem = problem)
  }

  #conflict(resources: Resources, isRestarted: boolean): [problem: string, advice: string] | undefined {
    const [own, cluster, offered] = [this.#own, this.#cluster, selfIn(resources)]
    if (cluster === undefined || offered === undefined) return undefined
    // A cluster that does not persist its data has a new trust domain after each start of its agent.
    if ((own ?? offered).isTemporary) return undefined
    const kept = own ? 'keeping the last plan and its intentions' : 'serving no calls'
    if (offered.trustDomain !== cluster.trustDomain) {
      const file = this.#known?.file ?? this.#cacheFile
      const step = own?.pod ? 'delete its pod' : file ? `delete ${file} and restart it` : 'restart it'
      return [
        `the agent belongs to another cluster, with the trust domain ${offered.trustDomain}`,
        `the agent now belongs to another cluster; ${kept}. Start the agent with its former data_dir or restore its backup; to move this proxy to the other cluster, ${step}`,
      ]
    }
    if ((localRootsIn(resources)?.generation ?? Infinity) < cluster.generation)
      return [
        'the server was replaced',
        `the server was replaced by another one, which was restored from its backup; ${kept}. ${plainText(replacedAdvice(cluster.generation))}`,
      ]
    if (own === undefined || isRestarted || partitionOf(offered.partition) === partitionOf(own.partition)) return undefined
    return [
      `the agent has this proxy in another partition, ${partitionOf(offered.partition)}`,
      `the agent now has this proxy in another admin partition; ${kept}. Check the partition of the agent and of the token; to move this proxy, restart it`,
    ]
  }
}

export function selfIn(resources: Resources): Self | undefined {
  return [...resources.values()].find(({ kind }) => kind === 'self')?.value as Self | undefined
}

export function localRootsIn(resources: Resources): Roots | undefined {
  return resources.get(resourceKey({ kind: 'roots', name: names.localRoots }))?.value as Roots | undefined
}
