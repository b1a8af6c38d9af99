/** The instances of a service or of a node, and the details and checks of one. */
import type { CheckRow, InstanceRow } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'
import { Form, openDialog } from '../parts/dialog.tsx'
import { Empty, Facts, useIsPartial } from '../parts/page.tsx'
import { healthRank, Notice, ServiceLink, Status, Tags } from '../parts/status.tsx'
import { Table, type Column } from '../parts/table.tsx'
import { href, route } from '../route.ts'
import { counted } from '../text.ts'

export function InstanceTable({ rows, of }: { rows: InstanceRow[]; of: 'service' | 'import' | 'node' }) {
  const place: Column<InstanceRow> =
    of === 'node'
      ? { title: 'Service', sort: row => row.service, cell: row => <ServiceLink service={row.service} peer="" /> }
      : {
          title: 'Node',
          sort: row => row.node,
          cell: row =>
            of === 'import' ? (
              <bdi>{row.node}</bdi>
            ) : (
              <a href={href('node', { name: row.node })}>
                <bdi>{row.node}</bdi>
              </a>
            ),
        }
  const checksText = ({ checks }: InstanceRow) =>
    checks
      .filter(each => each.status !== 'passing')
      .map(each => each.name)
      .join(', ')
  return (
    <Table
      name="instances"
      rows={rows}
      id={row => row.id}
      sortBy="Health"
      search={row => `${row.id} ${row.address} ${row.status} ${row.tags.join(' ')}`}
      empty={<Empty title="No instances" />}
      columns={[
        {
          title: 'Instance',
          sort: row => row.serviceId,
          cell: row => (
            <button type="button" class="link" onClick={() => openDialog(<Details opened={row} />)}>
              <bdi>{row.serviceId}</bdi>
            </button>
          ),
        },
        place,
        { title: 'Health', class: 'narrow', sort: row => healthRank[row.status], cell: row => <Status of={row.status} /> },
        { title: 'Address', class: 'wide-only', cell: row => <code>{row.address}</code> },
        {
          title: 'Checks',
          class: 'wide-only',
          cell: row => checksText(row) || <span class="muted">{counted(row.checks.length, 'check')}</span>,
        },
      ]}
    />
  )
}

function Details({ opened }: { opened: InstanceRow }) {
  const rows = useView('instances', { name: opened.service, peer: route.value.get('peer') }).value
  const none = useIsPartial('service') ? 'None that you may read' : 'None'
  const present = rows?.find(each => each.id === opened.id)
  const { serviceId, node, address, sidecar, tags, meta, checks } = present ?? opened
  return (
    <Form title={`Instance ${serviceId}`}>
      {rows && !present && <Notice tone="warn">This instance is no longer registered.</Notice>}
      <Facts
        of={{
          Node: node,
          Address: address,
          Sidecar: sidecar || none,
          Tags: tags.length > 0 && <Tags tags={tags} />,
          Metadata: metaTags(meta),
        }}
      />
      <div class="card">
        <Checks checks={checks} />
      </div>
    </Form>
  )
}

export function metaTags(meta: Record<string, string> = {}) {
  const pairs = Object.entries(meta).map(pair => pair.join(' = '))
  return pairs.length > 0 && <Tags tags={pairs} />
}

export function Checks({ checks }: { checks: CheckRow[] }) {
  if (checks.length === 0) return <Empty title="No checks" />
  return (
    <ul class="rows">
      {checks
        .toSorted((a, b) => healthRank[a.status] - healthRank[b.status])
        .map(({ name, status, output }) => (
          <li>
            <div>
              <h3>
                <bdi>{name}</bdi>
              </h3>
              {output && <pre class="muted">{output}</pre>}
            </div>
            <Status of={status} />
          </li>
        ))}
    </ul>
  )
}
