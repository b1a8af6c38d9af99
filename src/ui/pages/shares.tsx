/** Lists shares: all of them, those of one service, or those with one peer. */
import { useEffect, useState } from 'preact/hooks'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ShareRow } from '../../wire/sharing/shares.ts'
import { shareAccessText } from '../../wire/views/status.ts'
import { exportsEntry } from '../forms/export.tsx'
import { editIntention } from '../forms/intention.tsx'
import { addShare, editShare, isExpired, removeShare, sharesPath } from '../forms/share.tsx'
import { api } from '../live/api.ts'
import type { Loaded } from '../live/feed.ts'
import { useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Page, Show } from '../parts/page.tsx'
import { LastCall } from '../parts/partner.tsx'
import { Name, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { date, isSame, messageOf } from '../text.ts'
import { AppsCard } from './apps.tsx'
import { CallersCard } from './imports.tsx'

/** Fetches the shares again whenever the exports, intentions, groups or status change. Unlike the status, they need no `peering:read`. */
function useShares(): Loaded<ShareRow[]> {
  const [exports, intentions] = [useView('entry', exportsEntry(useOwnPartition())), useView('entries', { kind: 'service-intentions' })]
  const [partners, groups] = [useView('partners').value, useView('entries', { kind: 'sameness-group' }).value]
  const [shares, setShares] = useState<Loaded<ShareRow[]>>({})
  useEffect(() => {
    if (exports.value === undefined) return setShares({})
    let isLatest = true
    api('GET', sharesPath).then(
      value => isLatest && setShares({ value }),
      (error: unknown) => isLatest && setShares({ error: { status: 0, text: messageOf(error) } }),
    )
    return () => void (isLatest = false)
  }, [exports, intentions, groups, partners])
  return exports.error ? { error: exports.error } : shares
}

function Terms(row: ShareRow) {
  const text = isExpired(row) ? '–' : shareAccessText(row)
  return (
    <>
      {row.State === 'audited' ? <strong class="tinted warn">{text}</strong> : text}
      {row.Notes?.map(note => (
        <p class="hint">{note}</p>
      ))}
    </>
  )
}

function Expiry(row: ShareRow) {
  return <span class="muted">{row.State === 'active' || isExpired(row) ? date(row.ExpiresAt) : '–'}</span>
}

function Actions(row: ShareRow) {
  const { Service, Caller, Peer, State, Exported, Renewal } = row
  const button = (text: string, label: string, run: () => void) => (
    <WriteButton needs="mesh" class="small" aria-label={`${label} ${Caller}@${Peer}`} onClick={run}>
      {text}
    </WriteButton>
  )
  return (
    <div class="row-actions">
      {Renewal && button('Renew', `Renew the share of ${Service} with`, () => editShare(row, true))}
      {State === 'active' && button('Edit', `Edit the share of ${Service} with`, () => editShare(row))}
      {(Exported || (State !== 'denied' && State !== 'suspended')) && button('Unshare', `Unshare ${Service} from`, () => removeShare(row))}
    </div>
  )
}

/** Shows the caller as a button that opens its intention, which may have rules beyond paths and methods, or name a sameness group. */
function CallerName({ Service, Caller, Peer, Group }: ShareRow) {
  const name = <Name service={Caller} peer={Peer} group={Group} />
  if (Caller === '') return name
  return (
    <button
      type="button"
      class="link"
      aria-label={`Edit ${Caller === '*' ? 'any service' : Caller}@${Peer}${Group ? ` in group ${Group}` : ''} to ${Service}`}
      onClick={() => editIntention(Group ? { service: Caller, peer: '', group: Group } : { service: Caller, peer: Peer }, Service)}
    >
      {name}
    </button>
  )
}

export function SharesPage() {
  const partners = useView('partners').value ?? []
  return (
    <Page title="Shares" about="What partners may call here, and what this cluster may call there.">
      <SharesCard service="" peer="" />
      <AppsCard />
      {partners.map(({ Name: name, Imports }) => Imports.length > 0 && <CallersCard key={name} name={name} />)}
    </Page>
  )
}

const idOf = (row: ShareRow) => JSON.stringify([row.Service, row.Peer, row.Caller, row.Suspension])

export function SharesCard({ service, peer }: ServiceName) {
  const lastCalls = new Map(useView('partners').value?.flatMap(each => each.Shares.map(row => [idOf(row), row.LastCall] as const)))
  const isShown = (row: ShareRow) => (peer ? row.Peer === peer : !service || row.Service === '*' || isSame(row.Service, service))
  return (
    <Card
      title={`Shared with ${peer || 'partners'}`}
      actions={
        <>
          {peer && (
            <WriteButton needs="intention" onClick={() => editIntention({ service: '', peer }, '')}>
              New intention
            </WriteButton>
          )}
          <WriteButton needs="mesh" onClick={() => addShare(service, peer)}>
            New share
          </WriteButton>
        </>
      }
    >
      <Show view={useShares()}>
        {rows => (
          <Table
            name="shares"
            rows={rows.filter(isShown)}
            id={idOf}
            empty={<Empty title={service ? 'Not shared with any partner' : `Nothing is shared with ${peer || 'partners'}`} />}
            columns={[
              {
                title: 'Service',
                cell: row => (
                  <>
                    {isExpired(row) && <Status of="deny">Expired</Status>} <ServiceLink service={row.Service} peer="" />
                  </>
                ),
              },
              { title: 'Caller', cell: row => <CallerName {...row} /> },
              { title: 'Access', class: 'wide-only', cell: row => <Terms {...row} /> },
              { title: 'Expires', class: 'wide-only', cell: row => <Expiry {...row} /> },
              { title: 'Last success', class: 'wide-only', cell: row => <LastCall at={lastCalls.get(idOf(row))} /> },
              { title: 'Actions', class: 'buttons several', cell: row => <Actions {...row} /> },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
