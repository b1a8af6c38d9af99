/** Which quotas apply to a call. Sidecars enforce them, and the `why` command reports them. */
import { ruleOf, type Principal } from '../authorization/authorize.ts'
import type { HttpFacts } from '../match/http-facts.ts'
import { limitOfPeer, quotaText, type Quota } from '../config/quotas.ts'
import { judgePath } from '../match/path.ts'
import { Permissions } from '../authorization/permission.ts'
import type { SidecarPlan } from './plan.ts'
import type { Self } from '../snapshot/snapshot.ts'

export interface CallLimit {
  /** Which calls are counted against this limit together: those of one intention source, of one peer, or all calls to the service. */
  scope: 'caller' | 'peer' | 'service'
  /** Says where the limit is configured. Unique within a proxy's service. */
  name: string
  quota: Quota
}

export function limitsOfCaller({ authorizer, self }: SidecarPlan, caller: Principal): CallLimit[] {
  const source = authorizer.sourceOf(caller)
  const { requestsPerSecond, requestsMaxBurst, maxConcurrentRequests } = limitOfPeer(self.peerLimits, caller.peer) ?? {}
  const all: CallLimit[] = [
    { scope: 'caller', name: `Limits of the intention ${source && ruleOf(source)}`, quota: source?.limits ?? {} },
    {
      scope: 'peer',
      name: `PeerLimits of ${caller.peer} in mesh/mesh`,
      quota: { requestsPerSecond, requestsMaxBurst, maxConcurrentRequests },
    },
  ]
  return all.filter(each => quotaText(each.quota) !== '')
}

/**
 * The first route of `RateLimits` that matches a request replaces the limit of the instance. If the forms of its path lead to different
 * limits, the lowest applies, and of equal ones, that of a route.
 */
export function compileServiceLimits({ service, rateLimits }: Self): (request: HttpFacts | undefined) => CallLimit | undefined {
  const { routes = [], ...quota } = rateLimits?.instanceLevel ?? {}
  const name = `RateLimits of service-defaults/${service}`
  const ofInstance = quota.requestsPerSecond ? ({ scope: 'service', name, quota } as const) : undefined
  if (routes.length === 0) return () => ofInstance
  const ofRoutes = routes.map((each, i) => ({ scope: 'service', name: `${name}, route ${i}`, quota: each }) as const)
  // Routes are matched like deny permissions, so that another spelling of a path does not evade its limit.
  const matcher = new Permissions(
    routes.map(http => ({ action: 'deny', http })),
    true,
  )
  return request => {
    const path = request && judgePath(request.path)
    if (!request || !path) return ofInstance
    const matched = matcher.matchesByForm(request, path).map(route => ofRoutes[route])
    const limits = [...matched.filter(each => each !== undefined), ...(matched.includes(undefined) ? [ofInstance] : [])]
    return limits.reduce((lowest, each) => (rateOf(each) < rateOf(lowest) ? each : lowest))
  }
}

const rateOf = (limit: CallLimit | undefined) => limit?.quota.requestsPerSecond || Infinity
