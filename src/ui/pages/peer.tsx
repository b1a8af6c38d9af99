/** One peer: the steps to the first call in each direction, its usage, what is imported and shared, and its stream. */
import type { Peering } from '../../mesh/peering/peering.ts'
import { createPeeringToken, enterPeeringToken } from '../forms/peering.tsx'
import { editSplit } from '../forms/split.tsx'
import { api } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { confirmDelete } from '../parts/dialog.tsx'
import { Card, Empty, Facts, Page, Show } from '../parts/page.tsx'
import { Notice, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { Problems } from '../parts/traffic.tsx'
import { UsageCard } from '../parts/usage.tsx'
import { go, href, type Route } from '../route.ts'
import { date, duration } from '../text.ts'
import { Guest, GuestActions } from './guest.tsx'
import { CallersCard } from './imports.tsx'
import { metaTags } from './instances.tsx'
import { InboundSteps, OutboundSteps } from './peer-steps.tsx'
import { Age, GuestMark } from './peers.tsx'
import { SharesCard } from './shares.tsx'

export function PeerPage({ get }: Route) {
  const view = useView('peer', { name: get('name') })
  const peering = view.value
  const about = peering && (
    <>
      <Status of={peering.state} />
      {peering.isGuest ? <GuestMark /> : <Age of={peering.streamStatus.freshness} />}
    </>
  )
  return (
    <Page
      title={get('name')}
      above={[['Peers', href('peers')]]}
      about={about}
      actions={peering && (peering.isGuest ? <GuestActions {...peering} /> : <Actions {...peering} />)}
    >
      <Show view={view}>
        {found => (found?.isGuest ? <Guest {...found} /> : found ? <Peer {...found} /> : <Empty title="No such peer" />)}
      </Show>
    </Page>
  )
}

function Actions(peering: Peering) {
  const { name, peerId } = peering
  const remove = () =>
    confirmDelete(
      `the peering with ${name}`,
      'Calls between the two clusters stop, and the imported services are removed. To connect again, you need a new token.',
      async () => {
        await api('DELETE', `/v1/peering/${name}`)
        go('peers')
      },
    )
  return (
    <>
      <button type="button" onClick={() => (peerId ? enterPeeringToken : createPeeringToken)(peering)}>
        {peerId ? 'Enter' : 'Create'} a new token
      </button>
      <button type="button" class="danger" onClick={remove}>
        Delete
      </button>
    </>
  )
}

function Peer(peering: Peering) {
  const { name, warnings = [], streamStatus: stream, remote, peerId, peerServerAddresses, meta, ways } = peering
  const problems = useView('traffic').value?.Problems.filter(each => each.Peer === name) ?? []
  return (
    <>
      {warnings.map(warning => (
        <Notice tone="warn">{warning}</Notice>
      ))}
      <div class="pair">
        <InboundSteps {...peering} />
        <OutboundSteps {...peering} />
      </div>
      {problems.length > 0 && (
        <Card title="Problems">
          <Problems problems={problems} />
        </Card>
      )}
      <UsageCard peer={name} />
      <Card title="Imports">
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
                <button
                  type="button"
                  class="small"
                  aria-label={`Split traffic to ${row.service}@${name}`}
                  onClick={() => editSplit(row.service, name)}
                >
                  Split traffic
                </button>
              ),
            },
          ]}
        />
      </Card>
      <CallersCard {...peering} />
      <SharesCard service="" peer={name} />
      <Card title="Stream">
        <Facts
          of={{
            'Dialed by': peerId ? 'This cluster' : name,
            'Calls to it': ways?.outgoing === 'reverse' ? 'Reverse: over sessions that its gateways dial' : 'Direct',
            'Calls from it': ways?.incoming === 'reverse' ? 'Reverse: over sessions that the gateways here dial' : 'Direct',
            'Its datacenter': remote.datacenter,
            'Its servers': peerServerAddresses?.join(', '),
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
