/** The overview page: the size of the cluster, its partners, current problems and traffic. */
import { problemCounts } from '../../wire/views/status.ts'
import type { HealthView, TrafficView } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'
import { Icon } from '../parts/icon.tsx'
import { Card, Empty, Facts, Page, Show } from '../parts/page.tsx'
import { ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { BadRate, callRate, hasTraffic, nameOf, Problems } from '../parts/traffic.tsx'
import { href } from '../route.ts'
import { duration, nameText, number } from '../text.ts'
import { PeerTable } from './peers.tsx'

export function OverviewPage() {
  const traffic = useView('traffic', { causes: 'true' })
  const health = useView('health').value
  const peers = useView('peers')
  const link = (page: string, count: number | undefined, q?: string) =>
    count === undefined ? (
      '–'
    ) : (
      <a href={href(page, { q })} aria-label={`${count} ${q ?? page}`}>
        {number(count)}
      </a>
    )
  return (
    <Page title="Overview">
      <Facts
        figures
        of={{
          Partners: link('peers', peers.value?.length),
          Services: link('services', health?.services),
          Nodes: link('nodes', health?.nodes),
          'Mesh gateways': link('services', health?.gateways, 'mesh-gateway'),
        }}
      />
      {peers.value && (
        <Card title="Partners">
          <PeerTable peers={peers.value} />
        </Card>
      )}
      <Card title="Problems">
        <Show view={traffic}>{value => <ProblemList {...value} />}</Show>
      </Card>
      {health && health.failingCount > 0 && <FailingChecks {...health} />}
      {traffic.value && <Busiest {...traffic.value} />}
    </Page>
  )
}

function ProblemList({ Problems: problems, Omitted, Complete }: TrafficView) {
  const { readsAll, partition } = useView('cluster').value ?? {}
  const tone = Complete && readsAll ? 'good' : 'neutral'
  const calm = !Complete
    ? 'Waiting for the reports of the proxies…'
    : readsAll
      ? `No problems with ${partition ? '' : 'servers, '}proxies, certificates, calls or peers.`
      : 'No problems in what you may read.'
  return (
    <>
      <p class={problems.length > 0 ? 'unseen' : 'calm'} role="status">
        <span class={`tinted ${tone}`}>
          <Icon name={tone} />
        </span>
        {problems.length > 0 ? problemCounts(problems) : calm}
      </p>
      {problems.length > 0 && <Problems problems={problems} />}
      {Omitted.Problems > 0 && <p class="calm muted">and {number(Omitted.Problems)} more</p>}
    </>
  )
}

function FailingChecks({ failing, failingCount }: HealthView) {
  return (
    <Card title="Failing checks" about={failingCount > failing.length && `The first ${failing.length} of ${number(failingCount)}`}>
      <Table
        name="failing checks"
        rows={failing}
        id={row => JSON.stringify([row.node, row.service, row.name])}
        empty={null}
        columns={[
          {
            title: 'Service',
            cell: row =>
              row.service ? <ServiceLink service={row.service} peer="" tab="Instances" /> : <span class="muted">Whole node</span>,
          },
          {
            title: 'Node',
            cell: row => (
              <a href={href('node', { name: row.node })}>
                <bdi>{row.node}</bdi>
              </a>
            ),
          },
          { title: 'Status', class: 'narrow', cell: row => <Status of={row.status} /> },
          {
            title: 'Check',
            class: 'wide-only broad',
            cell: row => (
              <>
                <bdi>{row.name}</bdi>
                <p class="hint one-line">{row.output}</p>
              </>
            ),
          },
        ]}
      />
    </Card>
  )
}

function Busiest({ Services, WindowSeconds }: TrafficView) {
  const isCalled = (each: TrafficView['Services'][number]) => each.Denied > 0 || hasTraffic(each)
  const called = new Set(Services.filter(isCalled).map(each => each.Service))
  const rows = Services.flatMap(each => [
    ...(isCalled(each) ? [{ ...each, Peer: '', Partition: undefined, from: '' }] : []),
    // Add rows from the caller's metrics where no local destination has measured the calls: calls to a peer or another partition, and calls
    // that never arrive.
    ...(each.Kind === 'sidecar' ? each.Upstreams : [])
      .flatMap(to => [
        { ...to, ...to.Direct, from: each.Service },
        ...(to.ServedBy ?? []).map(by => ({ ...by, Denied: undefined, from: `${each.Service}, called as ${nameText(nameOf(to))}` })),
      ])
      .filter(to => to.Peer !== '' || to.Partition || (to.Errors + to.FailedConnections > 0 && !called.has(to.Service))),
  ])
  return (
    <Card title="Traffic" about={`The busiest services in the last ${WindowSeconds} seconds`}>
      <Table
        name="traffic"
        rows={rows}
        sortBy="Service"
        id={row => JSON.stringify([nameOf(row), row.from])}
        empty={<Empty title="No calls">Calls through sidecars and gateways appear here within seconds.</Empty>}
        columns={[
          {
            title: 'Service',
            sort: row => row.Service,
            cell: row => (
              <>
                <ServiceLink {...nameOf(row)} />
                {row.from && (
                  <span class="muted">
                    {' '}
                    from <bdi>{row.from}</bdi>
                  </span>
                )}
              </>
            ),
          },
          { title: 'Calls', class: 'number', sort: row => row.Requests || row.Connections, cell: callRate },
          { title: 'Errors', class: 'number', sort: row => row.Errors, cell: row => <BadRate of={row.Errors || row.FailedConnections} /> },
          { title: 'Denied', class: 'number wide-only', cell: row => (row.Denied === undefined ? '–' : <BadRate of={row.Denied} />) },
          { title: 'p50', class: 'number wide-only', cell: row => duration(row.P50Ms) },
          { title: 'p99', class: 'number wide-only', sort: row => row.P99Ms ?? 0, cell: row => duration(row.P99Ms) },
        ]}
      />
    </Card>
  )
}
