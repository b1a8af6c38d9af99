/** The list of services, local and imported, and the frame of one service's page. */
import { useMemo } from 'preact/hooks'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ServiceRow } from '../../wire/views/ui-views.ts'
import { callerOf, partyText } from '../entries.ts'
import { editEntry } from '../forms/entry.tsx'
import { editIntention } from '../forms/intention.tsx'
import { editSplit } from '../forms/split.tsx'
import { useHasPartitions, useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Page, Show, Tabs, useIsPartial } from '../parts/page.tsx'
import { healthRank, ServiceLink, Status, Tags } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { errorFraction, ErrorFraction, Sparkline, UsageCard } from '../parts/usage.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { href, serviceHref, type Route } from '../route.ts'
import { counted, gatewayLabel, isSame, nameText, number, rate } from '../text.ts'
import { ExportsCard } from './exports.tsx'
import { Gateway } from './gateways.tsx'
import { InstanceTable } from './instances.tsx'
import { IntentionTable } from './intentions.tsx'
import { Routing } from './routing.tsx'
import { SharesCard } from './shares.tsx'
import { Topology } from './topology.tsx'

const kindOf = ({ kind, peer, partition }: ServiceRow, withoutSidecar: string) =>
  peer || partition ? 'Imported' : kind === 'mesh' ? 'In the mesh' : kind ? gatewayLabel(kind) : withoutSidecar

function useServiceRows() {
  const [view, rates] = [useView('services'), useView('rates').value]
  const value = useMemo(() => {
    const byId = new Map(rates?.map(each => [each.id.toLowerCase(), each]))
    return view.value?.map(row => ({ ...row, rates: byId.get(row.id.toLowerCase()) }))
  }, [view.value, rates])
  return { ...view, value }
}

export function ServicesPage() {
  const [lacksServices, lacksNodes] = [useIsPartial('service'), useIsPartial('node')]
  // A sidecar is registered under its own service name, so a token may be able to read a service but not its sidecar.
  const kindText = (row: ServiceRow) => kindOf(row, lacksServices ? 'No sidecar that you may read' : 'No sidecar')
  const about = useHasPartitions()
    ? 'Of this partition, and imported from peers and other partitions.'
    : 'Of this cluster, and imported from peers.'
  return (
    <Page title="Services" about={about}>
      <div class="card">
        <Show view={useServiceRows()}>
          {rows => (
            <Table
              name="services"
              rows={rows}
              id={row => row.id}
              sortBy="Health"
              search={row => `${nameText(row)} ${row.status} ${row.kind} ${row.tags.join(' ')}`}
              empty={
                lacksServices || lacksNodes ? (
                  <Empty title="No services that you may read">
                    A service is listed if you have <code>service:read</code> for it, and <code>node:read</code> for a node of it.
                  </Empty>
                ) : (
                  <Empty title="No services">
                    Register one with <code>isthmus services register FILE</code>
                  </Empty>
                )
              }
              columns={[
                { title: 'Service', sort: row => row.id, cell: row => <ServiceLink {...row} /> },
                { title: 'Health', class: 'narrow', sort: row => healthRank[row.status], cell: row => <Status of={row.status} /> },
                {
                  title: 'Instances up',
                  class: 'short wide-only',
                  sort: row => row.healthy,
                  cell: row => `${number(row.healthy)} of ${number(row.instances)}`,
                },
                {
                  title: 'Calls',
                  class: 'number short wide-only',
                  sort: row => row.rates?.calls ?? 0,
                  cell: row => row.rates && rate(row.rates.calls),
                },
                {
                  title: 'Errors',
                  class: 'number short',
                  sort: row => (row.rates ? errorFraction(row.rates) : 0),
                  cell: row => row.rates && <ErrorFraction {...row.rates} />,
                },
                { title: 'Last 5 minutes', class: 'narrow widest-only', cell: row => <Sparkline of={row.rates?.history} /> },
                { title: 'Kind', class: 'narrow widest-only', sort: kindText, cell: row => <span class="muted">{kindText(row)}</span> },
                { title: 'Tags', class: 'narrow wide-only', cell: row => <Tags tags={row.tags} /> },
              ]}
            />
          )}
        </Show>
      </div>
    </Page>
  )
}

const gatewayTabs: Record<string, string[]> = {
  'api-gateway': ['Listeners', 'Topology', 'Instances', 'Intentions'],
  'ingress-gateway': ['Listeners', 'Topology', 'Instances', 'Intentions'],
  'terminating-gateway': ['Linked services', 'Instances'],
  'mesh-gateway': ['Instances', 'Topology'],
}

export function ServicePage({ get }: Route) {
  const self: ServiceName = { service: get('name'), peer: get('peer') }
  const { service, peer } = self
  const own = useOwnPartition()
  const instances = useView('instances', { name: service, peer })
  const asGateway = useView('gateway', { name: service })
  const gateway = peer ? undefined : asGateway.value
  const tabs = peer
    ? ['Topology', 'Instances']
    : (gatewayTabs[gateway?.kind ?? ''] ?? ['Topology', 'Instances', 'Routing', 'Intentions', 'Exports'])
  const isKnown = peer !== '' || gateway !== undefined || asGateway.error !== undefined
  const tab = tabs.includes(get('tab')) ? get('tab') : tabs[0]!
  const about = (
    <>
      {gateway && <span class="tag">{gatewayLabel(gateway.kind)}</span>}
      {Object.keys(healthRank).map(status => {
        const count = instances.value?.filter(each => each.status === status).length ?? 0
        return (
          count > 0 && (
            <Status of={status}>
              {counted(count, 'instance')} {status === 'maintenance' ? 'in maintenance' : status}
            </Status>
          )
        )
      })}
      {instances.value?.length === 0 && <Status of="none">No instances</Status>}
      {peer && (
        <span>
          Imported from <a href={href('peer', { name: peer })}>{peer}</a>
        </span>
      )}
    </>
  )
  const actions = gateway ? (
    <>
      {tabs.includes('Listeners') && (
        <a class="button" href={href('why', { source: service })}>
          Explain a request
        </a>
      )}
      {gateway.kind !== 'mesh-gateway' && (
        <WriteButton needs="mesh" onClick={() => editEntry(gateway.kind, service)}>
          Edit entry
        </WriteButton>
      )}
    </>
  ) : (
    <>
      <a class="button" href={href('why', { destination: nameText(self) })}>
        Explain a call
      </a>
      <WriteButton needs="service" onClick={() => editSplit(service, peer || undefined)}>
        Split traffic
      </WriteButton>
    </>
  )
  if (!isKnown) return <p class="loading">Loading…</p>
  return (
    <Page
      title={nameText(self)}
      above={[gateway ? ['Gateways', href('gateways')] : ['Services', href('services')]]}
      about={about}
      actions={actions}
    >
      <Tabs tabs={tabs} current={tab} href={each => serviceHref(self, each)} />
      {gateway && (tab === 'Listeners' || tab === 'Linked services') && <Gateway name={service} {...gateway} />}
      {tab === 'Topology' && <Topology {...self} isEdge={tabs.includes('Listeners')} />}
      {tab === 'Topology' && !peer && !gateway && <UsageCard service={service} />}
      {tab === 'Instances' && (
        <div class="card">
          <Show view={instances}>{rows => <InstanceTable rows={rows} of={peer ? 'import' : 'service'} />}</Show>
        </div>
      )}
      {tab === 'Routing' && <Routing service={service} />}
      {tab === 'Intentions' && (
        <Card
          title="Intentions"
          about="For calls to this service, and from it"
          actions={
            <WriteButton needs="intention" onClick={() => editIntention({ service: '', peer: '' }, service)}>
              New intention
            </WriteButton>
          }
        >
          <IntentionTable only={(from, to) => to === '*' || isSame(to, service) || isSame(partyText(callerOf(from, own)), service)} />
        </Card>
      )}
      {tab === 'Exports' && <SharesCard service={service} peer="" />}
      {tab === 'Exports' && <ExportsCard service={service} />}
    </Page>
  )
}
