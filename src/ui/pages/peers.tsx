/** The peers of this cluster: the state of each peer stream, the age of its imported data, and how that data was last confirmed. */
import type { Evidence, Freshness } from '../../mesh/peering/freshness.ts'
import type { PeerRow } from '../../wire/ui-views.ts'
import { addCredential } from '../forms/guest.tsx'
import { createPeeringToken, enterPeeringToken } from '../forms/peering.tsx'
import { useView } from '../live/views.ts'
import { Empty, Page, Show } from '../parts/page.tsx'
import { Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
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

export function GuestMark() {
  return <span class="tag">Guest</span>
}

function PeeringButtons() {
  return (
    <>
      <button type="button" onClick={() => addCredential()}>
        Create a guest
      </button>
      <button type="button" onClick={() => enterPeeringToken({})}>
        Enter a token
      </button>
      <button type="button" class="primary" onClick={() => createPeeringToken({})}>
        Create a token
      </button>
    </>
  )
}

export function PeersPage() {
  const peers = useView('peers')
  return (
    <Page
      title="Peers"
      about="Clusters that exchange services with this one, and guests, who call without a mesh."
      actions={!!peers.value?.length && <PeeringButtons />}
    >
      <div class="card">
        <Show view={peers}>{rows => <PeerTable peers={rows} />}</Show>
      </div>
    </Page>
  )
}

export function PeerTable({ peers }: { peers: PeerRow[] }) {
  const empty = (
    <Empty title="No peers yet">
      <p>Create a token in one cluster, and enter it in the other.</p>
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
        {
          title: 'Peer',
          cell: row => (
            <>
              <a href={href('peer', { name: row.id })}>{row.id}</a> {row.isGuest && <GuestMark />}
            </>
          ),
        },
        { title: 'State', class: 'narrow', cell: row => <Status of={row.state} /> },
        { title: 'Imported data', class: 'broad', cell: row => (row.isGuest ? '–' : <Age of={row.freshness} />) },
        { title: 'RTT', class: 'number wide-only', cell: row => duration(row.rttMs) },
        { title: 'Imports', class: 'number wide-only', cell: row => (row.isGuest ? '–' : row.imported) },
        { title: 'Exports', class: 'number wide-only', cell: row => (row.isGuest ? '–' : row.exported) },
      ]}
    />
  )
}
