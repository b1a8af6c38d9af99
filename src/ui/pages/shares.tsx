/** Lists shares: either the peers' callers that can reach one service, or the services that one peer can reach. */
import { useEffect, useState } from 'preact/hooks'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ShareRow } from '../../wire/shares.ts'
import { exportsEntry } from '../forms/export.tsx'
import { editIntention } from '../forms/intention.tsx'
import { addShare, editShare, isExpired, removeShare, sharesPath } from '../forms/share.tsx'
import { api } from '../live/api.ts'
import type { Loaded } from '../live/feed.ts'
import { useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { Name, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { date, isSame, messageOf } from '../text.ts'

/** Fetches the shares again whenever the exports or intentions change. */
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

function termsOf(row: ShareRow): string {
  const { Access, Exported, Limits } = row
  if (row.Suspension) return `${row.Suspension.Text}; ${row.Suspension.Advice}`
  // The text of an expired share has its former terms in parentheses.
  if (isExpired(row)) return `was ${/\((.*)\)$/s.exec(Access)?.[1] ?? 'shared'}`
  return [!Exported && 'not exported', Access, Limits].filter(Boolean).join('; ')
}

function Expiry(row: ShareRow) {
  return (
    <>
      {isExpired(row) && <Status of="deny">Expired</Status>}{' '}
      <span class="muted">{row.Caller === '' || row.Access === 'denied' ? '–' : date(row.ExpiresAt)}</span>
    </>
  )
}

function Actions(row: ShareRow) {
  const { Service, Caller, Peer, Access, Exported, Renewal } = row
  const button = (text: string, label: string, run: () => void) => (
    <button type="button" class="small" aria-label={`${label} ${Caller}@${Peer}`} onClick={run}>
      {text}
    </button>
  )
  return (
    <div class="row-actions">
      {Renewal && button('Renew', `Renew the share of ${Service} with`, () => editShare(row, true))}
      {Caller && Access !== 'denied' && !isExpired(row) && button('Edit', `Edit the share of ${Service} with`, () => editShare(row))}
      {(Exported || Access !== 'denied') && button('Unshare', `Unshare ${Service} from`, () => removeShare(row))}
    </div>
  )
}

/** Shows the caller as a button that opens its intention, which may have rules beyond paths and methods. */
function CallerName({ Service, Caller, Peer }: ShareRow) {
  const name = <Name service={Caller} peer={Peer} />
  if (Caller === '') return name
  return (
    <button
      type="button"
      class="link"
      aria-label={`Edit ${Caller === '*' ? 'any service' : Caller}@${Peer} to ${Service}`}
      onClick={() => editIntention({ service: Caller, peer: Peer }, Service)}
    >
      {name}
    </button>
  )
}

export function SharesCard({ service, peer }: ServiceName) {
  const isShown = (row: ShareRow) => (peer ? row.Peer === peer : row.Service === '*' || isSame(row.Service, service))
  return (
    <Card
      title={`Shared with ${peer || 'peers'}`}
      actions={
        <>
          {peer && (
            <button type="button" onClick={() => editIntention({ service: '', peer }, '')}>
              New intention
            </button>
          )}
          <button type="button" onClick={() => addShare(service, { service: '', peer })}>
            New share
          </button>
        </>
      }
    >
      <Show view={useShares()}>
        {rows => (
          <Table
            name="shares"
            rows={rows.filter(isShown)}
            id={row => JSON.stringify([row.Service, row.Peer, row.Caller, row.Suspension])}
            empty={<Empty title={peer ? `Nothing is shared with ${peer}` : 'Not shared with any peer'} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.Service} peer="" /> },
              { title: 'Caller', cell: row => <CallerName {...row} /> },
              { title: 'Access', class: 'wide-only', cell: termsOf },
              { title: 'Expires', class: 'wide-only', cell: row => <Expiry {...row} /> },
              { title: 'Actions', class: 'buttons several', cell: row => <Actions {...row} /> },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
