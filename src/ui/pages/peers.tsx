/** The partners of this cluster: whether each is connected, what is shared in both directions, its last call and its problems. */
import type { Evidence, Freshness } from '../../mesh/peering/freshness.ts'
import { type ImportStatus, type PartnerStatus, type ShareStatus } from '../../wire/views/status.ts'
import type { PeerRow } from '../../wire/views/ui-views.ts'
import { addCredential } from '../forms/guest.tsx'
import { enterPeeringToken, invite } from '../forms/peering.tsx'
import { useView } from '../live/views.ts'
import { Empty, Page, Show } from '../parts/page.tsx'
import { LastCall, PartnerState } from '../parts/partner.tsx'
import { Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { href } from '../route.ts'
import { duration } from '../text.ts'

const evidences: Record<Evidence, string> = { digest: 'digest matched', resync: 'sent in full', received: 'change received' }

export function Age({ of }: { of: Freshness | undefined }) {
  if (!of) return <span class="muted">Nothing imported</span>
  const age = of.ageMs === null ? 'age unknown' : `${duration(of.ageMs)} ago`
  return (
    <>
      <Status of={of.state} />{' '}
      <span class="muted">
        {of.evidence && evidences[of.evidence]} {age}
      </span>
    </>
  )
}

function PeeringButtons() {
  return (
    <>
      <WriteButton needs="peering" onClick={() => addCredential()}>
        Create a guest
      </WriteButton>
      <WriteButton needs="peering" onClick={() => enterPeeringToken({})}>
        Accept an invitation
      </WriteButton>
      <WriteButton needs="peering" class="primary" onClick={() => invite()}>
        Invite a partner
      </WriteButton>
    </>
  )
}

export function PeersPage() {
  const peers = useView('peers')
  return (
    <Page
      title="Partners"
      about="Clusters that exchange services with this one, and guests, who call without a mesh."
      actions={!!peers.value?.length && <PeeringButtons />}
    >
      <div class="card">
        <Show view={peers}>{rows => <PeerTable peers={rows} />}</Show>
      </div>
    </Page>
  )
}

const isOpen = ({ State, Exported, IsBlocked }: ShareStatus) => Exported && !IsBlocked && (State === 'active' || State === 'audited')
const isUsable = ({ Share, Consent }: ImportStatus) => Consent !== 'refused' && (Share === 'active' || Share === 'unknown')

function servicesOf(rows: readonly { Service: string }[] = []): string {
  const names = [...new Set(rows.map(each => each.Service))]
  return names.slice(0, 3).join(', ') + (names.length > 3 ? ` and ${names.length - 3} more` : '') || '–'
}

/** An ended or held peering carries no calls, whatever its shares and imports say. */
const ifOpen = (partner: PartnerStatus | undefined) => (partner?.State === 'ended' || partner?.State === 'held' ? undefined : partner)

function problemCount(partner: PartnerStatus | undefined) {
  const count = partner?.Problems.length
  return count ? <Status of={partner.Problems[0]!.Severity}>{count}</Status> : (count ?? '–')
}

export function PeerTable({ peers }: { peers: PeerRow[] }) {
  const partners = new Map(useView('partners').value?.map(each => [each.Name, each]))
  const empty = (
    <Empty title="No partners yet">
      <p>One side creates an invitation, and the other accepts it.</p>
      <div class="actions">
        <PeeringButtons />
      </div>
    </Empty>
  )
  return (
    <Table
      name="peers"
      rows={peers}
      id={row => row.id}
      empty={empty}
      columns={[
        { title: 'Partner', cell: row => <a href={href('peer', { name: row.id })}>{row.id}</a> },
        { title: 'State', cell: row => <PartnerState {...row} partner={partners.get(row.id)} /> },
        { title: 'It may call', class: 'wide-only', cell: row => servicesOf(ifOpen(partners.get(row.id))?.Shares.filter(isOpen)) },
        { title: 'We may call', class: 'wide-only', cell: row => servicesOf(ifOpen(partners.get(row.id))?.Imports.filter(isUsable)) },
        { title: 'Its last call', class: 'wide-only', cell: row => <LastCall at={partners.get(row.id)?.LastCall} /> },
        { title: 'Problems', class: 'number', cell: row => problemCount(partners.get(row.id)) },
      ]}
    />
  )
}
