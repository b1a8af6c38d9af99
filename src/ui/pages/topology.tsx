/**
 * Draws a service between its callers and its upstreams, with the agent's verdict (such as allow or deny) and the proxies' metrics for each
 * call.
 */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import { avoidanceText } from '../../mesh/failures/avoidance.ts'
import type { Neighbour, TopologyView } from '../../wire/views/ui-views.ts'
import { editIntention } from '../forms/intention.tsx'
import { useView } from '../live/views.ts'
import { Graph, type Edge } from '../parts/graph.tsx'
import { Card, Facts, Show } from '../parts/page.tsx'
import { Name, ServiceLink, Status, toneOf } from '../parts/status.tsx'
import {
  BadRate,
  callRate,
  hasTraffic,
  nameOf,
  Problems,
  RatesLine,
  type OtherEnd,
  type Rates,
  type ServiceTraffic,
} from '../parts/traffic.tsx'
import { href } from '../route.ts'
import { duration, gatewayLabel, isSame, nameText, rate } from '../text.ts'

/** The maximum number of local callers whose traffic figures are requested. */
const maxMeasured = 19

interface Link {
  other: Neighbour
  source: ServiceName
  destination: ServiceName
  /**
   * The call's metrics, one item for each target. They come from the caller's proxy or, for a remote caller, from the called service's
   * proxy.
   */
  measured: (Rates & OtherEnd)[]
  denied: number
}

export function Topology({ isEdge, ...self }: ServiceName & { isEdge: boolean }) {
  return (
    <Show view={useView('topology', { name: self.service, peer: self.peer })}>
      {topology => <Picture self={self} isEdge={isEdge} {...topology} />}
    </Show>
  )
}

const isLocal = ({ peer, partition }: ServiceName) => peer === '' && !partition
const isOf = (row: OtherEnd, name: ServiceName) =>
  isSame(row.Service, name.service) && row.Peer === name.peer && row.Partition === name.partition
const verdictOf = ({ verdict, isPerRequest }: Neighbour) => (isPerRequest && verdict !== 'unreachable' ? 'depends' : verdict)

function Picture({ self, isEdge, callers, upstreams, omitted, exits }: TopologyView & { self: ServiceName; isEdge: boolean }) {
  const local = callers.filter(isLocal).slice(0, maxMeasured)
  const traffic = useView('traffic', { name: [self, ...local].map(each => each.service) }).value
  const trafficOf = (name: ServiceName) => traffic?.Services.find(each => isLocal(name) && isSame(each.Service, name.service))
  const own = trafficOf(self)
  const link = (other: Neighbour, source: ServiceName, destination: ServiceName): Link => {
    const names = [nameText(destination), ...other.targets]
    const measured = isLocal(source)
      ? (trafficOf(source)?.Upstreams ?? []).filter(each => names.some(name => isSame(name, nameText(nameOf(each)))))
      : (own?.Callers ?? []).filter(each => other.targets.length === 0 && isOf(each, source))
    return {
      other,
      source,
      destination,
      measured,
      denied: trafficOf(destination)?.DeniedCallers.find(each => isOf(each, source))?.Rate ?? 0,
    }
  }
  // A caller from a peer that no intention names is known only by its denied calls.
  const unnamed = (own?.DeniedCallers ?? [])
    .filter(each => each.Service !== '' && !callers.some(caller => isOf(each, caller)))
    .map((each): Neighbour => ({ ...nameOf(each), verdict: 'deny', isPerRequest: false, targets: [] }))
  const [inbound, outbound] = [
    [...unnamed, ...callers].map(each => link(each, each, each.calls ? { service: each.calls, peer: '' } : self)),
    upstreams.map(each => link(each, self, each)),
  ]
  const boxes = (side: string, links: Link[], none: string) =>
    links.length === 0
      ? [{ id: side, class: 'absent', content: none }]
      : links.map(each => ({
          id: side + nameText(each.other),
          class: isLocal(each.other) ? '' : 'remote',
          content: <NeighbourBox {...each} />,
        }))
  const edge = ({ other, measured }: Link, from: string, to: string): Edge => {
    const tone = toneOf(verdictOf(other))
    return { from, to, tone, isDashed: tone === 'bad', share: measured.some(hasTraffic) ? 0.4 : 0 }
  }
  const entrances = exits.length > 0 ? exits.map(name => `exit ${name}`) : ['self']
  const problems = traffic?.Problems.filter(each => isSame(each.Service, nameText(self)) || isSame(each.Destination, nameText(self))) ?? []
  return (
    <>
      {problems.length > 0 && (
        <Card title="Problems">
          <Problems problems={problems} />
        </Card>
      )}
      <Card
        title="Topology"
        about={`Verdicts are based on the config entries, for GET /.${omitted > 0 ? ` ${omitted} more services are not shown.` : ''}`}
      >
        <Graph
          columns={[
            { title: 'Callers', boxes: boxes('in ', inbound, isEdge ? 'Clients outside the mesh' : 'No known callers') },
            ...(exits.length > 0 ? [{ title: 'Way out of the mesh', boxes: exits.map(exitBox) }] : []),
            {
              title: 'This service',
              boxes: [
                {
                  id: 'self',
                  class: 'self',
                  content: (
                    <>
                      <Name {...self} />
                      <RatesLine rates={own} />
                    </>
                  ),
                },
              ],
            },
            { title: 'Upstreams', boxes: boxes('out ', outbound, self.peer ? `Known only to ${self.peer}` : 'No upstreams') },
          ]}
          edges={[
            ...inbound.flatMap(each => entrances.map(to => edge(each, `in ${nameText(each.other)}`, to))),
            ...exits.map((name): Edge => ({ from: `exit ${name}`, to: 'self', tone: 'neutral' })),
            ...outbound.map(each => edge(each, 'self', `out ${nameText(each.other)}`)),
          ]}
        />
      </Card>
      {own && <Figures {...own} />}
    </>
  )
}

function exitBox(service: string) {
  const content = (
    <>
      <ServiceLink service={service} peer="" />
      <span class="hint">Terminating gateway</span>
    </>
  )
  return { id: `exit ${service}`, content }
}

function NeighbourBox({ other, source, destination, measured, denied }: Link) {
  const call = {
    source: nameText(source.service === '*' ? { ...source, service: 'any-other-service' } : source),
    destination: nameText(destination),
  }
  const verdict = verdictOf(other)
  return (
    <>
      <span class="line apart">
        {other === source && other.peer ? <Name {...other} /> : <ServiceLink {...other} />}
        <Status of={verdict} targets={[nameText(other), ...other.targets]}>
          {other.isPerRequest && verdict === 'depends' ? 'Per request' : undefined}
        </Status>
      </span>
      {other.gateway && (
        <span class="hint">
          {gatewayLabel(other.gateway)}
          {other.calls && `, calls ${other.calls}`}
        </span>
      )}
      {Boolean(other.exits?.length) && <span class="hint">Through the terminating gateway {other.exits!.join(', ')}</span>}
      {other.targets.length > 0 && <span class="hint">Routed to {other.targets.join(', ')}</span>}
      {measured.map(each => (
        <>
          <span class="line">
            {(other.targets.length > 0 || each.ServedBy || each.Subsets) && <span class="hint">All calls to {nameText(nameOf(each))}</span>}
            <RatesLine rates={each} />
          </span>
          <Destinations {...each} />
        </>
      ))}
      {denied > 0 && <span class="rates tinted bad">{rate(denied)} denied</span>}
      <span class="line links">
        {nameText(source) !== '*' && (
          <a href={href('why', call)} aria-label={`Why: ${call.source} to ${call.destination}`}>
            Why
          </a>
        )}
        {isLocal(destination) && !other.calls && (
          <button
            type="button"
            class="link"
            aria-label={`Intention: ${nameText(source)} to ${call.destination}`}
            onClick={() => editIntention(source, destination.service)}
          >
            Intention
          </button>
        )}
      </span>
    </>
  )
}

/** Shows the peers and subsets that have served an upstream's calls, and the targets and instances that those calls avoid. */
function Destinations({ ServedBy = [], Subsets = [], Avoided = [] }: Rates) {
  return (
    <>
      {ServedBy.map(each => (
        <span class="line">
          <span class="hint">Served by {nameText({ service: each.Service, peer: each.Peer })}</span>
          <RatesLine rates={each} />
        </span>
      ))}
      {Subsets.map(each => (
        <span class="line">
          <span class="hint">
            Subset {each.Subset} of {nameText({ service: each.Service, peer: each.Peer })}
          </span>
          <RatesLine rates={each} />
        </span>
      ))}
      {Avoided.map(({ Target, Endpoint, Cause, NextTrialSeconds }) => (
        <span class="hint tinted warn">
          {Endpoint === undefined ? `Left ${Target}` : `Ejected ${Endpoint || 'an instance'} of ${Target}`}:{' '}
          {avoidanceText(Cause, NextTrialSeconds)}
        </span>
      ))}
    </>
  )
}

function Figures(own: ServiceTraffic) {
  const isKnown = own.ProxiesReporting > 0
  const seconds = own.CertificateSeconds
  return (
    <Facts
      figures
      of={{
        'Calls received': isKnown ? callRate(own) : '–',
        Errors: isKnown ? <BadRate of={own.Errors} /> : '–',
        Denied: isKnown ? <BadRate of={own.Denied} /> : '–',
        'Latency, p99': duration(own.P99Ms),
        'Proxies up': `${own.ProxiesUp} of ${own.Proxies}`,
        'Certificate lasts':
          seconds !== null && seconds < 0 ? <span class="tinted bad">Expired</span> : duration(seconds && seconds * 1000),
      }}
    />
  )
}
