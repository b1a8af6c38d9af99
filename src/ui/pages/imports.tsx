/** Shows which local services may call the services of one peer, with the terms (access, limits and expiry) that the peer has sent. */
import type { Peering } from '../../mesh/peering/peering.ts'
import type { ImportRow } from '../../wire/sharing/imports.ts'
import { importAddresses, type ImportStatus } from '../../wire/views/status.ts'
import { addImport, removeImport } from '../forms/import.tsx'
import { addPort, portCaller } from '../forms/port.tsx'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { LastCall, usePartner } from '../parts/partner.tsx'
import { Name, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { date, visible } from '../text.ts'

const ended = { expired: 'Expired', withdrawn: 'Withdrawn', none: 'Not shared' }

function Terms({ Peer, Share, Access, Limits, PeerLimits }: ImportRow) {
  if (usePartner(Peer)?.State === 'ended') return <Status of="deny">Peering ended</Status>
  if (Share === 'unknown') return <span class="muted">Not sent by the peer</span>
  if (Share !== 'active') return <Status of="deny">{ended[Share]}</Status>
  return <>{visible([Access, Limits, PeerLimits && `cluster: ${PeerLimits}`].filter(Boolean).join('; '))}</>
}

function Caller({ Caller: name, Consent, IsFromAllPeers, IsRevoked }: ImportRow) {
  return (
    <>
      {name && <Name service={name} peer="" />}{' '}
      {Consent === 'refused' && <Status of="deny">{IsRevoked ? 'Revoked' : 'Not imported'}</Status>}
      {IsFromAllPeers && <span class="muted">from all peers</span>}
    </>
  )
}

function Addresses(row: ImportStatus) {
  const { AllowedOrigins } = row
  return (
    <>
      {importAddresses(row).join(', ') || '–'}
      {AllowedOrigins && (
        <div class="muted">Admits web pages of {AllowedOrigins.join(', ').replaceAll('form-post:', 'any site that posts a form to ')}</div>
      )}
    </>
  )
}

function Action(row: ImportStatus) {
  const { Service, Peer, Caller: name, Consent, Listen, IsFromAllPeers } = row
  const isRemovable = Consent === 'listed' || IsFromAllPeers || (name === portCaller && Listen.length > 0)
  if (Consent === 'wildcard' && !isRemovable) return null
  const [text, run] = isRemovable ? ['Unimport', () => removeImport(row)] : ['Import', () => addImport(row)]
  return (
    <WriteButton needs="mesh" class="small" aria-label={`${text} ${Service}@${Peer} for ${name}`} onClick={run}>
      {text}
    </WriteButton>
  )
}

export function CallersCard({ name }: Pick<Peering, 'name'>) {
  return (
    <Card
      title={`Who may call ${name}`}
      actions={
        <>
          <WriteButton needs="mesh" onClick={() => addPort(name)}>
            Open a port
          </WriteButton>
          <WriteButton needs="mesh" onClick={() => addImport({ Service: '', Peer: name, Caller: '' })}>
            New import
          </WriteButton>
        </>
      }
    >
      <Show view={useView('partners')}>
        {partners => (
          <Table
            name="callers"
            rows={partners.find(each => each.Name === name)?.Imports ?? []}
            id={row => JSON.stringify([row.Service, row.Caller])}
            empty={<Empty title={`Nothing is imported from ${name}`} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.Service} peer={name} /> },
              { title: 'Caller', cell: row => <Caller {...row} /> },
              { title: 'At', class: 'wide-only', cell: row => <Addresses {...row} /> },
              { title: 'Terms', class: 'wide-only', cell: row => <Terms {...row} /> },
              { title: 'Ends', class: 'wide-only', cell: row => (row.EndsAt || row.Share === 'active' ? date(row.EndsAt) : '–') },
              { title: 'Last success', class: 'wide-only', cell: row => <LastCall at={row.LastCall} /> },
              { title: 'Actions', class: 'buttons', cell: row => <Action {...row} /> },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
