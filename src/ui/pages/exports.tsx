/** The exports of one service to other partitions and to sameness groups. */
import { exportsOf, partyText, type Party } from '../entries.ts'
import { addExport, exportsEntry, removeExport } from '../forms/export.tsx'
import { useHasPartitions, useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { ServiceLink } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { isSame } from '../text.ts'

export function ExportsCard({ service }: { service: string }) {
  const [own, hasPartitions] = [useOwnPartition(), useHasPartitions()]
  const view = useView('entry', exportsEntry(own))
  const isShown = (row: Party) => !row.peer && (row.service === '*' || isSame(row.service, service))
  const hasGroups = Boolean(useView('entries', { kind: 'sameness-group' }).value?.length)
  if (!hasPartitions && !hasGroups && !exportsOf(view.value).some(isShown)) return null
  return (
    <Card
      title={hasGroups ? 'Exports to partitions and sameness groups' : 'Exports to partitions'}
      actions={
        <WriteButton needs="mesh" onClick={() => addExport({ service, peer: '' })}>
          New export
        </WriteButton>
      }
    >
      <Show view={view}>
        {entry => (
          <Table
            name="exports"
            rows={exportsOf(entry).filter(isShown)}
            id={partyText}
            empty={<Empty title={`Not exported to any partition${hasGroups ? ' or group' : ''}`} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.service} peer="" /> },
              { title: 'Exported to', cell: row => (row.group ? `Sameness group ${row.group}` : `Partition ${row.partition}`) },
              {
                title: 'Actions',
                class: 'buttons',
                cell: row => (
                  <WriteButton
                    needs="mesh"
                    class="small"
                    aria-label={`Remove the export of ${row.service} to ${row.group ?? row.partition}`}
                    onClick={() => removeExport(row, own)}
                  >
                    Remove
                  </WriteButton>
                ),
              },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
