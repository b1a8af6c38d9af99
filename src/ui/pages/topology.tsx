/**
 * Draws a service between its callers and its upstreams. The measured calls decide the figures and the width of the lines. The registrations
 * and config entries add the neighbours that are idle, and the agent's verdict (such as allow or deny).
 */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { Flow, Neighbour, TopologyView } from '../../wire/views/ui-views.ts'
import { editIntention } from '../forms/intention.tsx'
import { useView } from '../live/views.ts'
import { Graph, type Edge } from '../parts/graph.tsx'
import { Card, Facts, Show } from '../parts/page.tsx'
import { Name, ServiceLink, Status, toneOf } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { Avoided, BadRate, callRate, callsOf, errorsOf, nameOf, Problems, RatesLine, type ServiceTraffic } from '../parts/traffic.tsx'
import { href } from '../route.ts'
import { duration, gatewayLabel, isSame, isSameService, nameText, rate } from '../text.ts'
import { WriteButton } from '../parts/write-button.tsx'

/** A neighbour that is known only from its calls has no verdict. */
type Other = ServiceName & Partial<Neighbour>

interface Link {
  other: Other
  source: ServiceName
  destination: ServiceName
  /** The calls of the source that the destination got. */
  served: Flow[]
  /** The calls of the source to the destination's name, wherever they went. */
  called: Flow[]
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
const verdictOf = ({ verdict, isPerRequest }: Other) => (isPerRequest && verdict !== 'unreachable' ? 'depends' : verdict)

/** Appends the measured names that are not listed, in a stable order. */
function withMeasured(listed: Other[], measured: Other[]): Other[] {
  const more = measured.filter(each => each.service !== '' && !listed.some(other => isSameService(each, other)))
  const byName = new Map(more.map(each => [nameText(each).toLowerCase(), each]))
  return [...listed, ...[...byName.keys()].sort().map(name => byName.get(name)!)]
}

function Picture({ self, isEdge, callers, upstreams, omitted, exits }: TopologyView & { self: ServiceName; isEdge: boolean }) {
  const { flows = [], omitted: omittedFlows = 0 } = useView('flows', { name: self.service, peer: self.peer }).value ?? {}
  const traffic = useView('traffic', { name: [self.service, nameText(self)] }).value
  const own = traffic?.Services.find(each => isLocal(self) && isSame(each.Service, self.service))
  const denials = (own?.DeniedCallers ?? []).map(each => ({ ...nameOf(each), verdict: 'deny' as const, rate: each.Rate }))
  const link = (other: Other, source: ServiceName, destination: ServiceName): Link => {
    const sent = flows.filter(each => isSameService(each.source, source))
    const served = sent.filter(each => isSameService(each.target, other.calls ? self : destination) && callsOf(each.rates) > 0)
    const deniedThere = served.reduce((sum, { denied = 0 }) => sum + denied, 0)
    return {
      other,
      source,
      destination,
      served,
      called: sent.filter(each => isSameService(each.called, destination)),
      denied: denials.find(each => destination === self && isSameService(each, source))?.rate ?? deniedThere,
    }
  }
  const sources = flows.flatMap(({ source, called, target }) => (isSameService(target, self) || isSameService(called, self) ? source : []))
  const targets = flows.flatMap(({ source, target }) => (isSameService(source, self) ? target : []))
  const inbound = withMeasured(callers, [...sources, ...denials]).map(each =>
    link(each, each, each.calls ? { service: each.calls, peer: '' } : self),
  )
  const outbound = withMeasured(upstreams, targets).map(each => link(each, self, each))
  const boxes = (side: string, links: Link[], none: string) =>
    links.length === 0
      ? [{ id: side, class: 'absent', content: none }]
      : links.map(each => ({
          id: side + nameText(each.other),
          class: isLocal(each.other) ? '' : 'remote',
          content: <NeighbourBox {...each} />,
        }))
  const edge = ({ other, served }: Link, from: string, to: string): Edge => {
    const isRefused = toneOf(verdictOf(other) ?? '') === 'bad'
    if (served.length === 0) return { from, to, tone: isRefused ? 'bad' : 'neutral', isDashed: true }
    return { from, to, tone: isRefused || served.some(each => errorsOf(each.rates) > 0) ? 'bad' : 'good', share: 0.4 }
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
        about={`Solid lines carry calls now. Verdicts are based on the config entries, for GET /.${omitted + omittedFlows > 0 ? ` ${omitted + omittedFlows} more are not shown.` : ''}`}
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
                  content: <Name {...self} />,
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
      {own && own.Proxies > 0 && <Figures {...own} />}
      {own?.PartnerSubsets && <PartnerSubsets rows={own.PartnerSubsets} />}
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

function NeighbourBox({ other, source, destination, served, called, denied }: Link) {
  const { targets = [] } = other
  // An upstream has a box for each of its targets, so only the box of a caller lists where else its calls went.
  const elsewhere = called.filter(each => other === source && !isSameService(each.target, destination))
  const call = {
    source: nameText(source.service === '*' ? { ...source, service: 'any-other-service' } : source),
    destination: nameText(destination),
  }
  const verdict = verdictOf(other)
  return (
    <>
      <span class="line apart">
        {other === source && other.peer ? <Name {...other} /> : <ServiceLink {...other} />}
        {verdict && (
          <Status of={verdict} targets={[nameText(other), ...targets]}>
            {other.isPerRequest && verdict === 'depends' ? 'Per request' : undefined}
          </Status>
        )}
      </span>
      {other.gateway && (
        <span class="hint">
          {gatewayLabel(other.gateway)}
          {other.calls && `, calls ${other.calls}`}
        </span>
      )}
      {Boolean(other.exits?.length) && <span class="hint">Through the terminating gateway {other.exits!.join(', ')}</span>}
      {targets.length > 0 && <span class="hint">Routed to {targets.join(', ')}</span>}
      {[...served, ...elsewhere.filter(each => !served.includes(each))].map(each => (
        <FlowLines {...each} isElsewhere={!served.includes(each)} />
      ))}
      <Avoided of={called.flatMap(each => each.avoided ?? [])} />
      {denied > 0 && <span class="rates tinted bad">{rate(denied)} denied</span>}
      <span class="line links">
        {nameText(source) !== '*' && (
          <a href={href('why', call)} aria-label={`Why: ${call.source} to ${call.destination}`}>
            Why
          </a>
        )}
        {isLocal(destination) && !other.calls && (
          <WriteButton
            needs="intention"
            class="link"
            aria-label={`Intention: ${nameText(source)} to ${call.destination}`}
            onClick={() => editIntention(source, destination.service)}
          >
            Intention
          </WriteButton>
        )}
      </span>
    </>
  )
}

function FlowLines({ called, target, rates, subsets = [], isElsewhere }: Flow & { isElsewhere: boolean }) {
  const note = isElsewhere ? `Served by ${nameText(target)}` : called && !isSameService(called, target) && `Called as ${nameText(called)}`
  return (
    <>
      <span class="line">
        {note && <span class="hint">{note}</span>}
        <RatesLine rates={rates} />
      </span>
      {subsets.map(each => (
        <span class="line">
          <span class="hint">
            Subset {each.subset} of {nameText(target)}
          </span>
          <RatesLine rates={each} />
        </span>
      ))}
    </>
  )
}

function PartnerSubsets({ rows }: { rows: NonNullable<ServiceTraffic['PartnerSubsets']> }) {
  return (
    <Card title="Partners' calls by subset" about="Measured at the mesh gateways that route them">
      <Table
        name="subsets"
        rows={rows}
        id={row => row.Subset}
        empty={null}
        columns={[
          { title: 'Subset', cell: row => row.Subset },
          { title: 'Calls', class: 'number', cell: callRate },
          { title: 'Errors', class: 'number', cell: row => <BadRate of={row.Errors} /> },
          { title: 'p50', class: 'number', cell: row => duration(row.P50Ms) },
          { title: 'p99', class: 'number', cell: row => duration(row.P99Ms) },
        ]}
      />
    </Card>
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
