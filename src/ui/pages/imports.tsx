/** Shows which local services may call the services of one peer, with the terms (access, limits and expiry) that the peer has sent. */
import { useEffect, useState } from 'preact/hooks'
import type { Peering } from '../../mesh/peering/peering.ts'
import type { ImportRow } from '../../wire/imports.ts'
import { addImport, importsKind, removeImport } from '../forms/import.tsx'
import { api } from '../live/api.ts'
import type { Loaded } from '../live/feed.ts'
import { useView } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { Name, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { date, messageOf, visible } from '../text.ts'

const ended = { expired: 'Expired', withdrawn: 'Withdrawn', none: 'Not shared' }

/** Fetches the rows again whenever an imported-services entry or the peering changes. The peer's terms are stored in the peering. */
function useImports({ modifyIndex, streamStatus }: Peering): Loaded<ImportRow[]> {
  const entries = useView('entries', { kind: importsKind })
  const [rows, setRows] = useState<Loaded<ImportRow[]>>({})
  useEffect(() => {
    if (entries.value === undefined) return setRows({})
    let isLatest = true
    api<ImportRow[]>('GET', '/v1/isthmus/imports').then(
      value => isLatest && setRows({ value }),
      (error: unknown) => isLatest && setRows({ error: { status: 0, text: messageOf(error) } }),
    )
    return () => void (isLatest = false)
  }, [entries, modifyIndex, streamStatus.importedServices?.join()])
  return entries.error ? { error: entries.error } : rows
}

function Terms({ Share, Access, Limits, PeerLimits }: ImportRow) {
  if (Share === 'unknown') return <span class="muted">Not sent by the peer</span>
  if (Share !== 'active') return <Status of="deny">{ended[Share]}</Status>
  return <>{visible([Access, Limits, PeerLimits && `cluster: ${PeerLimits}`].filter(Boolean).join('; '))}</>
}

function Caller({ Caller: name, Consent }: ImportRow) {
  return (
    <>
      {name && <Name service={name} peer="" />} {Consent === 'refused' && <Status of="deny">Not imported</Status>}
    </>
  )
}

function Action(row: ImportRow) {
  const { Service, Peer, Caller: name, Consent } = row
  if (Consent === 'wildcard') return null
  const [text, run] = Consent === 'listed' ? ['Unimport', () => removeImport(row)] : ['Import', () => addImport(row)]
  return (
    <button type="button" class="small" aria-label={`${text} ${Service}@${Peer} for ${name}`} onClick={run}>
      {text}
    </button>
  )
}

export function CallersCard(peering: Peering) {
  const { name } = peering
  return (
    <Card
      title={`Who may call ${name}`}
      actions={
        <button type="button" onClick={() => addImport({ Service: '', Peer: name, Caller: '' })}>
          New import
        </button>
      }
    >
      <Show view={useImports(peering)}>
        {rows => (
          <Table
            name="callers"
            rows={rows.filter(row => row.Peer === name)}
            id={row => JSON.stringify([row.Service, row.Caller])}
            empty={<Empty title={`Nothing is imported from ${name}`} />}
            columns={[
              { title: 'Service', cell: row => <ServiceLink service={row.Service} peer={name} /> },
              { title: 'Caller', cell: row => <Caller {...row} /> },
              { title: 'Hosts', class: 'wide-only', cell: row => visible(row.Hosts.join(', ')) },
              { title: 'Terms', class: 'wide-only', cell: row => <Terms {...row} /> },
              { title: 'Ends', class: 'wide-only', cell: row => (row.EndsAt || row.Share === 'active' ? date(row.EndsAt) : '–') },
              { title: 'Actions', class: 'buttons', cell: row => <Action {...row} /> },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
