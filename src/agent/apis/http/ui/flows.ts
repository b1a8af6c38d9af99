/** The measured calls between services, each at the target that got it. Every view that shows who calls whom derives from these flows. */
import type { Rates, ServiceTraffic } from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { isSameName, nameKey, shown } from '../../../../mesh/names/service-name.ts'
import type { Flow } from '../../../../wire/views/ui-views.ts'

const known = new WeakMap<ServiceTraffic, Flow[]>()

const nameOf = ({ service, peer, partition }: ServiceName): ServiceName => ({ service, peer, ...(partition && { partition }) })
const pairOf = ({ source, target }: Flow) => nameKey(`${shown(source)}\0${shown(target)}`)

/**
 * Prefers the figures of the caller's sidecar, which include the calls that never arrive. The called sidecar supplies the callers that send
 * no reports here: Envoys, and those of peers and other partitions.
 */
export function flowsOf(services: readonly ServiceTraffic[]): Flow[] {
  const sidecars = services.filter(({ kind }) => kind === 'sidecar')
  const sent = sidecars.flatMap(each => known.getOrInsertComputed(each, sentBy))
  const pairs = new Set(sent.map(pairOf))
  const received = sidecars.flatMap(({ service, callers = [] }) =>
    callers.map((each): Flow => ({ source: nameOf(each), target: { service, peer: '' }, rates: ratesOf(each) })),
  )
  return [...sent, ...received.filter(each => !pairs.has(pairOf(each)))]
}

function sentBy({ service, upstreams }: ServiceTraffic): Flow[] {
  return upstreams.flatMap(upstream => {
    const { direct = upstream, servedBy = [], subsets = [], failovers = [], avoided, denied } = upstream
    const called = nameOf(upstream)
    const flow = (target: ServiceName, rates: Rates): Flow => ({
      source: { service, peer: '' },
      called,
      target,
      rates: ratesOf(rates),
      // Denials are counted for the called name, and are among the client errors of their target.
      ...(denied && (target.peer || target.partition) && { denied: Math.min(denied, rates.clientErrors) }),
      subsets: subsets.flatMap(each => (isSameName(shown(each), shown(target)) ? { subset: each.subset, ...ratesOf(each) } : [])),
    })
    return [{ ...flow(called, direct), failovers, avoided }, ...servedBy.map(each => flow(nameOf(each), each))]
  })
}

function ratesOf({ requests, errors, clientErrors, connections, failedConnections, p50Ms, p90Ms, p99Ms }: Rates): Rates {
  return { requests, errors, clientErrors, connections, failedConnections, p50Ms, p90Ms, p99Ms }
}
