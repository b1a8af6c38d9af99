/**
 * The callers and upstreams of a service, including those of peers and of other partitions. The verdict for each call comes from the same
 * code as `whatif`.
 */
import { compareText } from '../../../../lib/collections/order.ts'
import { servicesBehind } from '../../../../mesh/explain/edge-gateways.ts'
import { EntrySet } from '../../../../mesh/validation/entry-set.ts'
import { Outcomes } from '../../../../mesh/explain/outcome.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { consumersIn, partitionConsumersIn } from '../../../../mesh/routing/exported.ts'
import { requestFacts } from '../../../../mesh/routing/forwarded.ts'
import { isSameName, nameKey, shown } from '../../../../mesh/names/service-name.ts'
import type { Neighbour, TopologyView } from '../../../../wire/views/ui-views.ts'
import { observedServices } from '../../../state/catalog/observed-services.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import { failoversOf } from './failovers.ts'
import { backendName, VisibleGateways } from './gateway-views.ts'
import { nameIn, readRegistrations, upstreamsOf } from './registrations.ts'
import type { ViewCall } from './view.ts'
import { membershipOf } from '../../../state/catalog/entries/changed-tables.ts'
import { isOwnName } from '../../../../mesh/routing/own-name.ts'

type Caller = Pick<Neighbour, keyof ServiceName | 'gateway' | 'calls'>

const isLocal = ({ peer, partition }: ServiceName) => peer === '' && partition === undefined

/** Maximum number of callers shown, and of upstreams. */
const maxNeighbours = 100

export function topologyView(call: ViewCall, reads: ReadSet): TopologyView {
  const { agent, unfiltered, caller, query } = call
  const self = { service: query.get('name'), peer: query.get('peer') }
  const { hasPeering } = membershipOf(unfiltered, reads)
  const entries = new EntrySet(
    reads.read(unfiltered.configEntries()),
    unfiltered.partitionName,
    reads.read(unfiltered.revocations()),
    hasPeering,
  )
  const outcomes = new Outcomes(entries, {
    datacenter: agent.config.datacenter,
    defaultAction: agent.acl.defaultIntentionPolicy,
    observed: observedServices(unfiltered),
  })
  const judge = (source: ServiceName, destination: ServiceName): Omit<Neighbour, keyof ServiceName> => {
    if (destination.partition && !reads.read(unfiltered.foreign(destination.partition).exports(destination.service)))
      return { verdict: 'unreachable', isPerRequest: false, targets: [] }
    const asking = source.service === '*' ? { ...source, service: 'any-other-service' } : source
    const { verdict, targets } = outcomes.of({ source: asking, destination, request: requestFacts('GET', '/', []) })
    const names = targets.map(each => each.target)
    const isRouted = names.some(each => !isSameName(each, shown(destination)))
    const isPerRequest =
      isLocal(destination) && outcomes.access.of({ ...source, name: source.service }, destination.service).requests === 'some'
    return { verdict, isPerRequest, targets: isRouted ? names : [] }
  }
  const judgeUpstream = (destination: ServiceName): Omit<Neighbour, keyof ServiceName> => {
    const judged = judge(self, destination)
    const failovers = isLocal(destination) ? failoversOf(destination.service, call, reads) : undefined
    const preferred = judged.targets.length > 0 ? judged.targets : [destination.service]
    const used = preferred.map(each => failovers?.get(each))
    if (used.every(each => each === undefined)) return judged
    const verdicts = new Set(used.map(each => (each ? judge(self, each.to) : judged).verdict))
    const targets = preferred.map((each, i) => (used[i] ? `${used[i].name} (failover)` : each))
    return { ...judged, verdict: verdicts.size === 1 ? [...verdicts][0]! : 'depends', targets }
  }
  const visible = <Name extends ServiceName>(names: Name[]) => {
    const distinct = [...new Map(names.map(each => [nameKey(shown(each)), each])).values()]
    const sees = (each: ServiceName) => !isLocal(each) || each.service === '*' || caller.may('service', 'read', each.service)
    return caller
      .only(distinct, sees)
      .sort((a, b) => Number(a.service === '*') - Number(b.service === '*') || compareText(shown(a), shown(b)))
  }
  const gateways = new VisibleGateways(call, reads)
  const edges = gateways.edges().map(entry => ({ entry, services: servicesBehind(gateways.listeners(entry)) }))
  const leadsHere = (service: string) =>
    (entries.router(service) ?? entries.splitter(service) ?? entries.resolver(service)) !== undefined &&
    caller.may('service', 'read', service) &&
    judge({ service: '*', peer: '' }, { service, peer: '' }).targets.some(each => isSameName(each.replace(/ \(.*\)/, ''), shown(self)))
  const entrances = edges.flatMap(({ entry, services }): Caller[] => {
    const gateway = { service: entry.name, peer: '', gateway: entry.kind }
    if (self.peer === '' && services.some(each => isSameName(each, self.service))) return [gateway]
    const calls = services.find(leadsHere)
    return calls === undefined ? [] : [{ ...gateway, calls }]
  })
  const callers = visible<Caller>([
    ...callersOf(self, call, reads).filter(({ peer }) => !isOwnName(peer, agent.config.datacenter, entries)),
    ...entrances,
  ])
  const exitsOf = (name: ServiceName) => (isLocal(name) ? gateways.exitsOf(name.service) : [])
  const behind = edges.flatMap(({ entry, services }) => (self.peer === '' && isSameName(entry.name, self.service) ? services : []))
  const sidecars = self.peer === '' ? reads.read(agent.tables.connectInstances(self.service)) : []
  const upstreams = visible([...sidecars.flatMap(each => upstreamsOf(each.service, unfiltered.partitionName)), ...behind.map(backendName)])
  return {
    callers: callers
      .slice(0, maxNeighbours)
      .map(each => ({ ...each, ...judge(each, each.calls === undefined ? self : { service: each.calls, peer: '' }) })),
    upstreams: upstreams.slice(0, maxNeighbours).map(each => ({ ...each, ...judgeUpstream(each), exits: exitsOf(each) })),
    exits: exitsOf(self),
    omitted: Math.max(0, callers.length - maxNeighbours) + Math.max(0, upstreams.length - maxNeighbours),
  }
}

/** Lists registered callers, callers that an intention names, and `*` for each importing peer or partition that no intention names. */
function callersOf(self: ServiceName, { agent: { tables }, unfiltered }: ViewCall, reads: ReadSet): ServiceName[] {
  const registered = reads
    .read(readRegistrations(unfiltered))
    .callersOf(self)
    .map(service => ({ service, peer: '' }))
  if (self.peer !== '') return registered
  const sources = reads.read(tables.configEntry('service-intentions', self.service))?.sources ?? []
  const own = unfiltered.partitionName
  const named = sources.map(({ name, peer, partition }) => nameIn(own, name, peer, partition))
  const exported = reads.read(tables.configEntry('exported-services', own))
  const consumers = [
    ...consumersIn(exported, self.service).map(peer => nameIn(own, '*', peer)),
    ...partitionConsumersIn(exported, self.service).map(partition => nameIn(own, '*', '', partition)),
  ]
  const isNamed = ({ peer, partition }: ServiceName) => named.some(each => each.peer === peer && each.partition === partition)
  return [...named, ...registered, ...consumers.filter(each => !isNamed(each))]
}
