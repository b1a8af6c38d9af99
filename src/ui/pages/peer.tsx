/** One peer: its problems, what is shared in each direction, its usage, and last the details of its stream. */
import type { Peering } from '../../mesh/peering/peering.ts'
import { confirmPartner, createPeeringToken, deletePeering, enterPeeringToken, invite, offboard } from '../forms/peering.tsx'
import { editSplit } from '../forms/split.tsx'
import { useView } from '../live/views.ts'
import { Card, Empty, Facts, Page, Show } from '../parts/page.tsx'
import { LastCall, PartnerProblems, PartnerState, usePartner } from '../parts/partner.tsx'
import { Notice, ServiceLink } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { UsageCard } from '../parts/usage.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { href, type Route } from '../route.ts'
import { date, duration } from '../text.ts'
import { Guest, GuestActions } from './guest.tsx'
import { CallersCard } from './imports.tsx'
import { metaTags } from './instances.tsx'
import { Age } from './peers.tsx'
import { SharesCard } from './shares.tsx'

export function PeerPage({ get }: Route) {
  const view = useView('peer', { name: get('name') })
  const peering = view.value
  const partner = usePartner(peering?.name ?? '')
  const about = peering && (
    <>
      <PartnerState {...peering} partner={partner} />
      {partner && (partner.Shares.length > 0 || peering.isGuest) && (
        <span>
          Its last successful call: <LastCall at={partner.LastCall} />
        </span>
      )}
    </>
  )
  return (
    <Page
      title={get('name')}
      above={[['Partners', href('peers')]]}
      about={about}
      actions={
        peering && (
          <>
            {peering.hold && (
              <WriteButton needs="peering" class="primary" onClick={() => confirmPartner(peering)}>
                Confirm partner
              </WriteButton>
            )}
            {peering.isGuest ? <GuestActions {...peering} /> : <Actions {...peering} />}
          </>
        )
      }
    >
      <Show view={view}>
        {found => (found?.isGuest ? <Guest {...found} /> : found ? <Peer {...found} /> : <Empty title="No such peer" />)}
      </Show>
    </Page>
  )
}

function Actions(peering: Peering) {
  const { name, peerId } = peering
  return (
    <>
      {!peerId && (
        <WriteButton needs="peering" onClick={() => invite(name)}>
          Invite again
        </WriteButton>
      )}
      <WriteButton needs="peering" onClick={() => (peerId ? enterPeeringToken : createPeeringToken)(peering)}>
        {peerId ? 'Enter' : 'Create'} a new token
      </WriteButton>
      <WriteButton needs="peering" class="danger" onClick={() => offboard(peering)}>
        Offboard
      </WriteButton>
      <WriteButton needs="peering" class="danger" onClick={() => deletePeering(peering)}>
        Delete peering
      </WriteButton>
    </>
  )
}

function Peer(peering: Peering) {
  const { name, warnings = [], streamStatus: stream, remote, peerId, peerServerAddresses, meta, ways } = peering
  return (
    <>
      {usePartner(name)?.Expiries.map(({ What, At }) => (
        <Notice tone={Date.parse(At) > Date.now() ? 'info' : 'warn'}>
          The {What} {Date.parse(At) > Date.now() ? 'expires' : 'expired'} on {date(At)}.
        </Notice>
      ))}
      {/* A hold is among the problems. */}
      {(peering.hold ? [] : warnings).map(warning => (
        <Notice tone="warn">{warning}</Notice>
      ))}
      <PartnerProblems name={name} title="Problems" />
      <SharesCard service="" peer={name} />
      <CallersCard {...peering} />
      <UsageCard peer={name} />
      <Card title="Imported data">
        <Table
          name="imports"
          rows={stream.importedFreshness ?? []}
          id={row => row.service}
          empty={<Empty title={`${name} exports nothing to this cluster`} />}
          columns={[
            { title: 'Service', cell: row => <ServiceLink service={row.service} peer={name} /> },
            { title: 'Age and evidence', cell: row => <Age of={row} /> },
            {
              title: 'Actions',
              class: 'buttons',
              cell: row => (
                <WriteButton
                  needs="service"
                  class="small"
                  aria-label={`Split traffic to ${row.service}@${name}`}
                  onClick={() => editSplit(row.service, name)}
                >
                  Split traffic
                </WriteButton>
              ),
            },
          ]}
        />
      </Card>
      <Card title="Stream">
        <Facts
          of={{
            'Dialed by': peerId ? 'This cluster' : name,
            'Calls to it': ways?.outgoing === 'reverse' ? 'Reverse: over sessions that its gateways dial' : 'Direct',
            'Calls from it': ways?.incoming === 'reverse' ? 'Reverse: over sessions that the gateways here dial' : 'Direct',
            'Its datacenter': remote.datacenter,
            'Its servers': peerServerAddresses?.join(', '),
            'Imported data': <Age of={stream.freshness} />,
            'Round-trip time': duration(stream.rttMs),
            'Last heartbeat': date(stream.lastHeartbeat),
            'Last received': date(stream.lastReceive),
            'Last sent': date(stream.lastSend),
            'Digests that differed': stream.freshness && `${stream.freshness.disagreements}, with ${stream.freshness.repairs} repairs`,
            Metadata: metaTags(meta),
          }}
        />
      </Card>
    </>
  )
}
