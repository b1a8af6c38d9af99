/** Intentions, one row for each caller of a service. */
import { callerOf, jwtText, matchText, partyText, type Intentions, type Source } from '../entries.ts'
import { editIntention } from '../forms/intention.tsx'
import { useHasPartitions, useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Empty, Page, Show, Unreadable } from '../parts/page.tsx'
import { usePartner, useExpiredAt } from '../parts/partner.tsx'
import { Name, ServiceLink, Status, Tags } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { date } from '../text.ts'

export function IntentionsPage() {
  const fallback = useView('cluster').value?.defaultIntention
  const hasPartitions = useHasPartitions()
  const about =
    fallback &&
    (fallback === 'deny'
      ? 'Calls that match no intention are denied.'
      : hasPartitions
        ? 'Calls that match no intention are allowed within this partition, and denied from other partitions and from peers.'
        : 'Calls that match no intention are allowed within this cluster, and denied from peers.')
  return (
    <Page
      title="Intentions"
      about={about}
      actions={
        <WriteButton needs="intention" class="primary" onClick={() => editIntention({ service: '', peer: '' }, '')}>
          New intention
        </WriteButton>
      }
    >
      <Unreadable resource="intention" what="intentions" />
      <div class="card">
        <IntentionTable />
      </div>
    </Page>
  )
}

export function IntentionTable({ only }: { only?: (source: Source, destination: string) => boolean }) {
  const own = useOwnPartition()
  const isPartial = useView('cluster').value?.unreadable.includes('intention')
  const rowsOf = (entries: Intentions[]) =>
    entries.flatMap(entry =>
      (entry.Sources ?? [])
        .filter(source => only?.(source, entry.Name) ?? true)
        .map(source => {
          const caller = callerOf(source, own)
          return { entry, source, caller, id: `${partyText(caller)} to ${entry.Name}` }
        }),
    )
  return (
    <Show view={useView('entries', { kind: 'service-intentions' })}>
      {entries => (
        <Table
          name="intentions"
          rows={rowsOf(entries)}
          id={row => JSON.stringify([row.caller, row.entry.Name])}
          sortBy="Calls"
          search={only ? undefined : row => `${row.id} ${row.source.Action ?? ''} ${row.source.Description ?? ''}`}
          empty={<Empty title={isPartial ? 'No visible intentions' : 'No intentions'} />}
          columns={[
            {
              title: 'Caller',
              sort: row => row.id,
              cell: row => (
                <button
                  type="button"
                  class="link"
                  aria-label={`Edit ${row.id.replace(/^\*/, 'any service')}`}
                  onClick={() => editIntention(row.caller, row.entry.Name)}
                >
                  <Name {...row.caller} />
                </button>
              ),
            },
            { title: 'Calls', sort: row => row.entry.Name, cell: row => <ServiceLink service={row.entry.Name} peer="" /> },
            { title: 'Decision', class: 'narrow', sort: row => row.source.Action ?? '', cell: row => <Decision {...row} /> },
            {
              title: 'Rules',
              class: 'wide-only broad',
              cell: row => (
                <>
                  <Tags tags={rulesOf(row.entry, row.source)} />
                  <bdi class="muted">{row.source.Description}</bdi>
                </>
              ),
            },
            {
              title: 'Actions',
              class: 'buttons wide-only',
              cell: row => (
                <WriteButton needs="intention" class="small" tabIndex={-1} onClick={() => editIntention(row.caller, row.entry.Name)}>
                  Edit
                </WriteButton>
              ),
            },
          ]}
        />
      )}
    </Show>
  )
}

function Decision({ entry, source }: { entry: Intentions; source: Source }) {
  const { Action } = source
  const share = usePartner(source.Peer ?? '')?.Shares.find(row => row.Service === entry.Name && row.Caller === source.Name)
  if (useExpiredAt(entry.Name, source)) return <Status of="deny">Expired</Status>
  if (share?.IsRevoked) return <Status of="deny">Revoked</Status>
  // Audit mode does not apply to a strict denial, which only the share's state reveals.
  if (entry.Meta?.['isthmus-audit'] === 'true' && Action !== 'allow')
    return share?.State === 'denied' ? <Status of="deny" /> : <Status of="warning">Audit only</Status>
  return Action ? <Status of={Action} /> : <Status of="depends">Per request</Status>
}

function rulesOf(entry: Intentions, { Name: caller, Peer, Action, Permissions = [], ExpiresAt }: Source): string[] {
  const permissions = Permissions.map(each => `${each.Action} ${[matchText(each.HTTP), jwtText(each.JWT)].filter(Boolean).join(', ')}`)
  return [
    !Peer && caller.includes('@') ? 'does not apply to a peer' : '',
    jwtText(entry.JWT),
    ...permissions,
    ExpiresAt && Action !== 'deny' ? `until ${date(ExpiresAt)}` : '',
  ].filter(Boolean)
}
