/**
 * Lets the requests of former callers drain. A former caller is a peer or partition that reached this service only through a route of
 * another exported service, and that route has been removed. No permission was revoked, so its in-flight requests may finish under the
 * current intentions. The drain ends at once if that export or one of the caller's CA roots is removed.
 */
import { compileIntentions, type Authorizer } from '../../mesh/authorization/authorize.ts'
import { keepsExports, type ConsumerExports } from '../../mesh/snapshot/consumer-exports.ts'
import type { RootsPlan, SidecarPlan } from '../../mesh/plan/plan.ts'
import { names } from '../../mesh/snapshot/snapshot.ts'
import { retireLimits } from '../io/retire.ts'

/** How long new requests are still accepted, because they may have been routed before the route was removed. */
const arrivalMs = 2000

interface Former {
  /** CA roots that verify the caller. For a partition, these are the roots of this cluster. */
  roots: RootsPlan
  partition?: string
  exports: ConsumerExports
  mayBegin: boolean
  timer: NodeJS.Timeout
}

export class DrainingCallers {
  /**
   * Authorizers for the in-flight and for the new requests of former callers. Each is undefined while no former caller may have such
   * requests.
   */
  forOpenRequests: Authorizer | undefined
  forNewRequests: Authorizer | undefined
  /** The former callers, keyed like `Self.consumerExports`. */
  readonly #callers = new Map<string, Former>()
  readonly #onChange: () => void
  #plan: SidecarPlan | undefined

  /** `onChange` is called when a time limit has passed. */
  constructor(onChange: () => void) {
    this.#onChange = onChange
  }

  update(plan: SidecarPlan): void {
    const before = this.#plan
    this.#plan = plan
    if (before?.self.consumerExports === undefined) return
    const present = callersOf(plan)
    for (const [key, caller] of callersOf(before)) {
      const exports = before.self.consumerExports[key]
      if (exports === undefined || present.has(key)) continue
      this.#callers.set(key, { ...caller, exports, mayBegin: true, timer: setTimeout(() => this.#expire(key), arrivalMs).unref() })
    }
    for (const [key, { exports, roots }] of this.#callers) {
      const hasLostRoot = roots.peer === '' && roots.pems.some(pem => !plan.roots.get(roots.realm)?.pems.includes(pem))
      if (present.has(key) || !keepsExports(exports, plan.self.consumerExports?.[key]) || hasLostRoot) this.#forget(key)
    }
    this.#compile()
  }

  close(): void {
    for (const key of this.#callers.keys()) this.#forget(key)
  }

  #expire(key: string): void {
    const caller = this.#callers.get(key)!
    if (caller.mayBegin) caller.timer = setTimeout(() => this.#expire(key), retireLimits.requestsMs).unref()
    else this.#forget(key)
    caller.mayBegin = false
    this.#compile()
    this.#onChange()
  }

  #forget(key: string): void {
    clearTimeout(this.#callers.get(key)!.timer)
    this.#callers.delete(key)
  }

  #compile(): void {
    const all = [...this.#callers.values()]
    this.forOpenRequests = authorizerOf(this.#plan!, all)
    this.forNewRequests = authorizerOf(
      this.#plan!,
      all.filter(each => each.mayBegin),
    )
  }
}

function callersOf({ self, roots, inboundRoots }: SidecarPlan): Map<string, Pick<Former, 'roots' | 'partition'>> {
  const callers = new Map<string, Pick<Former, 'roots' | 'partition'>>()
  for (const each of inboundRoots.values()) if (each.peer !== '') callers.set(each.peer, { roots: each })
  const local = roots.get(self.trustDomain)
  if (local)
    for (const partition of self.inboundPartitions ?? []) callers.set(names.partitionSource(partition), { roots: local, partition })
  return callers
}

function authorizerOf({ self, intentions, l7 }: SidecarPlan, callers: readonly Former[]): Authorizer | undefined {
  if (callers.length === 0) return undefined
  return compileIntentions(intentions, {
    localTrustDomain: self.trustDomain,
    localPartition: self.partition,
    partitions: callers.flatMap(({ partition }) => partition ?? []),
    peers: new Map(callers.map(({ roots }) => [roots.realm, roots])),
    defaultAction: 'deny',
    httpLike: l7,
  })
}

/** True if `authorizer` knows this identity as that of a peer or another partition. */
export function isForeignCaller(authorizer: Authorizer | undefined, uri: string): boolean {
  const principal = authorizer?.identify(uri)
  return principal !== undefined && (principal.peer !== '' || principal.partition !== undefined)
}
