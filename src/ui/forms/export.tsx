/** Adds or removes the export of a service to another partition or a sameness group. share.tsx handles exports to peers. */
import { useState } from 'preact/hooks'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import { exportsOf, type Consumer, type Exports, type Party } from '../entries.ts'
import { readEntry } from '../live/api.ts'
import { useOwnPartition } from '../live/partitions.ts'
import { openDialog, openPreview } from '../parts/dialog.tsx'
import { GroupField, PartitionField, ServiceField } from '../parts/fields.tsx'
import { isSame } from '../text.ts'
import { ChangeForm, preview, Review, type Change } from './change.tsx'
import { demandLocal } from './typed-names.ts'

const kind = 'exported-services'
/** The exported-services entry is named after its partition. */
export const exportsEntry = (own: string) => ({ kind, name: own })

export const addExport = (given: ServiceName) => openDialog(<ExportForm {...given} />)

function ExportForm(given: ServiceName) {
  const [service, setService] = useState(given.service)
  const [partition, setPartition] = useState(given.partition ?? '')
  const [group, setGroup] = useState('')
  const own = useOwnPartition()
  const plan = async (): Promise<Change<Exports>[]> => {
    if (service !== given.service) demandLocal(service, 'Name a service of this partition.')
    const before = await readEntry<Exports>(kind, own)
    if (!group && !partition) throw new Error('Choose a partition or a sameness group.')
    const consumer: Consumer = group ? { SamenessGroup: group } : { Partition: partition }
    if (exportsOf(before).some(each => isSame(each.service, service) && isConsumer(consumer, each)))
      throw new Error(`${service} is exported to ${group || partition} already.`)
    const rows = before?.Services ?? []
    const row = rows.find(each => isSame(each.Name, service))
    const next = { Name: service, ...row, Consumers: [...(row?.Consumers ?? []), consumer] }
    const Services = row ? rows.with(rows.indexOf(row), next) : [...rows, next]
    return [{ before, after: { Kind: kind, Name: own, ...before, Services } }]
  }
  return (
    <ChangeForm title="Export a service" needs="mesh" plan={plan}>
      <p class="muted">
        {group ? 'Each member' : 'The partition'} learns the instances of the service and their health. Its callers are denied until an
        intention allows them.
      </p>
      <div class="fields">
        <ServiceField label="Service" required placeholder="Name, or * for all" peer="" value={service} onChange={setService} />
        {!group && <PartitionField label="Partition" required placeholder="" value={partition} onChange={setPartition} />}
        <GroupField label="Sameness group" value={group} onChange={setGroup} />
      </div>
    </ChangeForm>
  )
}

const isConsumer = ({ Peer, Partition, SamenessGroup }: Consumer, of: Party) =>
  isSame(Peer, of.peer) && isSame(Partition, of.partition) && isSame(SamenessGroup, of.group)

export function removeExport(exported: Party, own: string): void {
  openPreview(async again => {
    const before = await readEntry<Exports>(kind, own)
    if (!before) throw new Error('No service is exported any more.')
    const Services = (before.Services ?? []).flatMap(row => {
      if (row.Name !== exported.service) return row
      const Consumers = (row.Consumers ?? []).filter(each => !isConsumer(each, exported))
      return Consumers.length === 0 ? [] : { ...row, Consumers }
    })
    const change: Change<Exports> = { before, after: { ...before, Services } }
    return <Review {...await preview([change])} verb="Remove export" back={again} />
  })
}
