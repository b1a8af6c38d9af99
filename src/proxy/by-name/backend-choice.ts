/** Chooses the backend for a connection to a Kubernetes Service, as kube-proxy chooses an endpoint: at random, or by session affinity. */
import { LRUCache } from 'lru-cache'
import { addressOf, type Backend } from '../../mesh/snapshot/snapshot.ts'
import { nameLimits } from '../../wire/snapshots/name-subscriptions.ts'

export class BackendChoice {
  /** The id of the last backend of each Service port with session affinity. */
  #last: LRUCache<string, string> | undefined

  /**
   * Picks a backend. Unreachable backends are used only if no other is left, because the instances of a mesh name may change before the
   * list of backends does.
   */
  pick(
    key: string,
    backends: readonly Backend[],
    affinityMs: number | undefined,
    reaches: (backend: Backend) => boolean,
  ): Backend | undefined {
    const reachable = backends.filter(reaches)
    const usable = reachable.length > 0 ? reachable : backends
    if (affinityMs === undefined) return atRandom(usable)
    const last = (this.#last ??= new LRUCache({ max: nameLimits.count })).get(key)
    const chosen = usable.find(each => idOf(each) === last) ?? atRandom(usable)
    this.#last.set(key, chosen && idOf(chosen), { ttl: affinityMs })
    return chosen
  }
}

function idOf({ upstream, plaintext }: Backend): string {
  return upstream ?? addressOf(plaintext!)
}

function atRandom(backends: readonly Backend[]): Backend | undefined {
  let left = Math.random() * backends.reduce((sum, each) => sum + each.weight, 0)
  return backends.find(each => (left -= each.weight) < 0)
}
