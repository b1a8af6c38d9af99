/** The exports of one service, or to one peer. */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import { exportsOf } from '../entries.ts'
import { addExport, exportsEntry, removeExport } from '../forms/export.tsx'
import { useHasPartitions, useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { ServiceLink } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { href } from '../route.ts'
import { isSame, nameText } from '../text.ts'

export function ExportsCard({ service, peer }: ServiceName) {
  const [own, hasPartitions] = [useOwnPartition(), useHasPartitions()]
  const consumer = hasPartitions && !peer ? 'Peer or partition' : 'Peer'
  const isShown = (row: ServiceName) => (peer ? row.peer === peer : row.service === '*' || isSame(row.service, service))
  return (
    <Card
      title="Exports"
      actions={
        <button type="button" onClick={() => addExport({ service, peer })}>
          New export
        </button>
      }
    >
      <Show view={useView('entry', exportsEntry(own))}>
        {entry => (
          <Table
            name="exports"
            rows={exportsOf(entry).filter(isShown)}
            id={nameText}
            empty={<Empty title={peer ? `Nothing is exported to ${peer}` : `Not exported to any ${consumer.toLowerCase()}`} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.service} peer="" /> },
              {
                title: consumer,
                cell: row => (row.peer ? <a href={href('peer', { name: row.peer })}>{row.peer}</a> : `Partition ${row.partition}`),
              },
              {
                title: 'Actions',
                class: 'buttons',
                cell: row => (
                  <button
                    type="button"
                    class="small"
                    aria-label={`Remove the export of ${row.service} to ${row.peer || row.partition}`}
                    onClick={() => removeExport(row, own)}
                  >
                    Remove
                  </button>
                ),
              },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
