/** Which callers of peers can reach one service, or what one peer can reach. */
import { useEffect, useState } from 'preact/hooks'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ShareRow } from '../../wire/shares.ts'
import { exportsEntry } from '../forms/export.tsx'
import { addShare, removeShare, sharesPath } from '../forms/share.tsx'
import { api } from '../live/api.ts'
import type { Loaded } from '../live/feed.ts'
import { useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { Name, ServiceLink } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { date, isSame, messageOf } from '../text.ts'

/** Read again whenever an entry changes that the list is made from. */
function useShares(): Loaded<ShareRow[]> {
  const [exports, intentions] = [useView('entry', exportsEntry(useOwnPartition())), useView('entries', { kind: 'service-intentions' })]
  const [shares, setShares] = useState<Loaded<ShareRow[]>>({})
  useEffect(() => {
    if (exports.value === undefined) return setShares({})
    let isLatest = true
    api<ShareRow[]>('GET', sharesPath).then(
      value => isLatest && setShares({ value }),
      (error: unknown) => isLatest && setShares({ error: { status: 0, text: messageOf(error) } }),
    )
    return () => void (isLatest = false)
  }, [exports, intentions])
  return exports.error ? { error: exports.error } : shares
}

function termsOf({ Access, Exported, Limits, ExpiresAt }: ShareRow): string {
  const expiry = Access !== 'denied' && ExpiresAt && `${Date.parse(ExpiresAt) < Date.now() ? 'expired' : 'until'} ${date(ExpiresAt)}`
  return [!Exported && 'not exported', Access, Limits, expiry].filter(Boolean).join('; ')
}

export function SharesCard({ service, peer }: ServiceName) {
  const isShown = (row: ShareRow) => (peer ? row.Peer === peer : row.Service === '*' || isSame(row.Service, service))
  return (
    <Card
      title={`Shared with ${peer || 'peers'}`}
      actions={
        <button type="button" onClick={() => addShare(service, { service: '', peer })}>
          New share
        </button>
      }
    >
      <Show view={useShares()}>
        {rows => (
          <Table
            name="shares"
            rows={rows.filter(isShown)}
            id={row => JSON.stringify([row.Service, row.Peer, row.Caller])}
            empty={<Empty title={peer ? `Nothing is shared with ${peer}` : 'Not shared with any peer'} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.Service} peer="" /> },
              { title: 'Caller', cell: row => <Name service={row.Caller} peer={row.Peer} /> },
              { title: 'Access', class: 'broad wide-only', cell: termsOf },
              {
                title: 'Actions',
                class: 'buttons',
                cell: row =>
                  (row.Exported || row.Access !== 'denied') && (
                    <button
                      type="button"
                      class="small"
                      aria-label={`Unshare ${row.Service} from ${row.Caller}@${row.Peer}`}
                      onClick={() => removeShare(row)}
                    >
                      Unshare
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
