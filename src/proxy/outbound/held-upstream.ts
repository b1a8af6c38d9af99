/**
 * An upstream of the plan, whose pools and counters are created on first use. A proxy may list thousands of upstreams and call few of
 * them. Requests wait while a renewed certificate is applied or the counters are sampled, so the unused ones must cost almost nothing.
 */
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import type { Upstream } from '../upstream/upstream.ts'
import { SingleRoute, type Router } from './router.ts'

type Create = (plan: UpstreamPlan, identity: ProxyIdentity) => Upstream

export class HeldUpstream {
  readonly router: Router = new SingleRoute(this)
  plan: UpstreamPlan
  /** Undefined until `use` is called. */
  created: Upstream | undefined
  #identity: ProxyIdentity
  readonly #create: Create
  #isClosed = false

  constructor(plan: UpstreamPlan, identity: ProxyIdentity, create: Create) {
    this.plan = plan
    this.#identity = identity
    this.#create = create
  }

  /** Returns undefined if the upstream was closed before its first use. */
  use(): Upstream | undefined {
    return (this.created ??= this.#isClosed ? undefined : this.#create(this.plan, this.#identity))
  }

  update(plan: UpstreamPlan, identity: ProxyIdentity): void {
    this.plan = plan
    this.#identity = identity
    this.created?.update(plan, identity)
  }

  close(): void {
    this.#isClosed = true
    this.created?.close()
  }
}
