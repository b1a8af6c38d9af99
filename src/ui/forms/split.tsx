/** Edits the service-splitter of a service, which divides its requests among services, subsets and peers by percentage. */
import { useState } from 'preact/hooks'
import type { Splitter } from '../entries.ts'
import { readEntry } from '../live/api.ts'
import { useHasPartitions } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { openLoaded } from '../parts/dialog.tsx'
import { Field, ListField, PartitionField, PeerField, ServiceField } from '../parts/fields.tsx'
import { ChangeForm, toHttp, useGuardedEntry } from './change.tsx'
import { useEdits } from './conflict.ts'
import { ProtocolCheck } from './permissions.tsx'
import { typedService } from './typed-names.ts'

const kind = 'service-splitter'

/** Opens the splitter form. For a new splitter, `peer` is prefilled as the target of the second split. */
export function editSplit(service: string, peer?: string): void {
  openLoaded(async () => <SplitForm service={service} peer={peer} before={await readEntry<Splitter>(kind, service)} />)
}

function SplitForm({ service, peer, before }: { service: string; peer: string | undefined; before: Splitter | null }) {
  const proposed: Splitter['Splits'] = [{ Weight: 90 }, { Weight: 10, Peer: peer }]
  // Weights are held as strings while the user types them.
  const asTyped = (splits = proposed) => splits.map(each => ({ ...each, Weight: String(each.Weight) }))
  const [shares, setShares] = useState(asTyped(before?.Splits))
  const withEdits = useEdits<Pick<Splitter, 'Splits'>>(before && { Splits: before.Splits }, loaded => setShares(asTyped(loaded.Splits)))
  const [becomesHttp, setBecomesHttp] = useState(false)
  const Splits = shares.map(each => ({ ...each, Weight: Number(each.Weight) }))
  const total = Math.round(Splits.reduce((sum, each) => sum + each.Weight, 0) * 100) / 100
  const peers = useView('peers').value
  const place = useHasPartitions() ? 'partition' : 'cluster'
  const withPeer = (share: (typeof Splits)[number]) => {
    if (!share.Service || before?.Splits?.some(each => each.Service === share.Service)) return share
    const typed = typedService({ service: share.Service, peer: share.Peer ?? '', partition: share.Partition }, peers)
    return { ...share, Service: typed.service, Peer: typed.peer || undefined, Partition: typed.partition }
  }
  const readStored = useGuardedEntry(kind, service, before)
  const remove = async () => [{ before: await readStored(), after: null }]
  const plan = async () => {
    if (total !== 100) throw new Error('The shares must be numbers that add up to 100.')
    const targets = Splits.map(withPeer).map(each => [each.Service || service, each.ServiceSubset, each.Peer, each.Partition].join('/'))
    if (new Set(targets).size < targets.length)
      throw new Error('Two shares have the same target. Choose another cluster, service or subset.')
    const typed = { Splits: Splits.map(withPeer) }
    const stored = await readStored(present => withEdits(present, typed))
    return [
      ...(becomesHttp ? [await toHttp(service)] : []),
      { before: stored, after: { Kind: kind, Name: service, ...withEdits(stored, typed) } },
    ]
  }
  return (
    <ChangeForm title={`Split the traffic of ${service}`} plan={plan} needs="service" remove={before ? remove : undefined}>
      <p class="muted">
        Applies to callers whose upstream is <bdi>{service}</bdi> in this {place}. The shares add up to {total || 0} %.
      </p>
      <div class="shares" aria-hidden="true">
        {Splits.map(({ Weight, Peer, Partition }) => (
          <span class={Peer || Partition ? 'remote' : ''} style={{ width: `${Weight || 0}%` }} />
        ))}
      </div>
      <ListField name="share" items={shares} onChange={setShares} blank={{ Weight: '0' }}>
        {(share, change) => (
          <div class="fields">
            <Field label="Percent" required value={share.Weight} onChange={Weight => change({ Weight })} />
            <PeerField label="Cluster" value={share.Peer} onChange={text => change({ Peer: text || undefined, Partition: undefined })} />
            {!share.Peer && (
              <PartitionField label="Partition" value={share.Partition} onChange={text => change({ Partition: text || undefined })} />
            )}
            <ServiceField
              label="Service"
              peer={share.Peer ?? ''}
              placeholder={service}
              value={share.Service}
              onChange={text => change({ Service: text || undefined })}
            />
            <Field label="Subset" trims value={share.ServiceSubset} onChange={text => change({ ServiceSubset: text || undefined })} />
          </div>
        )}
      </ListField>
      <ProtocolCheck service={service} checked={becomesHttp} onChange={setBecomesHttp} />
    </ChangeForm>
  )
}
