/**
 * The page of one guest, a partner that runs no mesh and calls with a client certificate. It shows the guest's problems and refusals,
 * credentials, URLs, shares and usage. A guest has no peer stream and exports nothing.
 */
import { useEffect, useState } from 'preact/hooks'
import type { Peering } from '../../mesh/peering/peering.ts'
import type { GuestCertificate, GuestView } from '../../wire/sharing/guests.ts'
import { addCredential, removeCredential, showInstructions } from '../forms/guest.tsx'
import { offboard } from '../forms/peering.tsx'
import { api } from '../live/api.ts'
import type { Loaded } from '../live/feed.ts'
import { useView, withQuery } from '../live/views.ts'
import { Card, Empty, Show } from '../parts/page.tsx'
import { PartnerProblems } from '../parts/partner.tsx'
import { Notice } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { UsageCard } from '../parts/usage.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { date, messageOf } from '../text.ts'
import { SharesCard } from './shares.tsx'

export function GuestActions(peering: Peering) {
  return (
    <>
      <button type="button" onClick={() => showInstructions(peering.name)}>
        Instructions
      </button>
      <WriteButton needs="peering" class="danger" onClick={() => offboard(peering)}>
        Offboard
      </WriteButton>
    </>
  )
}

/** Fetches the guest, and fetches it again after a change of the guest or of a config entry from which its URLs are derived. */
function useGuest({ name, modifyIndex }: Peering): Loaded<GuestView[]> {
  const [exports, mesh] = [useView('entries', { kind: 'exported-services' }).value, useView('entries', { kind: 'mesh' }).value]
  const [loaded, setLoaded] = useState<Loaded<GuestView[]>>({})
  useEffect(() => {
    let isLatest = true
    api('GET', withQuery('/v1/isthmus/guests', { name })).then(
      ({ Guests }) => isLatest && setLoaded({ value: Guests }),
      (error: unknown) => isLatest && setLoaded({ error: { status: 0, text: messageOf(error) } }),
    )
    return () => void (isLatest = false)
  }, [name, modifyIndex, exports, mesh])
  return loaded
}

export function Guest(peering: Peering) {
  const { name } = peering
  return (
    <>
      <PartnerProblems name={name} title="Problems and refusals" />
      <SharesCard service="" peer={name} />
      <Show view={useGuest(peering)}>{([guest]) => guest && <Details {...guest} />}</Show>
      <UsageCard peer={name} />
    </>
  )
}

function Details(guest: GuestView) {
  const { Name, CAs, Callers, URLs, IsConverting } = guest
  const certificateRow = (caller: string, kind: string, { PEM, Subject, Fingerprint, NotAfter }: GuestCertificate) => ({
    caller,
    credential: PEM,
    what: `${kind} ${Subject} (SHA-256 ${Fingerprint.slice(0, 11)})`,
    notAfter: NotAfter,
  })
  const rows = [
    ...Callers.flatMap(each => [
      ...each.Certificates.map(pin => certificateRow(each.Name, 'pinned', pin)),
      ...each.SubjectAltNames.map(name => ({ caller: each.Name, credential: name, what: `name ${name}`, notAfter: '' })),
    ]),
    ...CAs.map(ca => certificateRow('', 'CA', ca)),
  ]
  const add = (
    <WriteButton needs="peering" onClick={() => addCredential(guest)}>
      Add a certificate
    </WriteButton>
  )
  return (
    <>
      {IsConverting && <Notice tone="info">{Name} becomes a peer when it uses its peering token.</Notice>}
      <Card title="Callers and certificates" actions={add}>
        <Table
          name="credentials"
          rows={rows}
          id={row => `${row.caller} ${row.credential}`}
          empty={<Empty title="No callers" />}
          columns={[
            { title: 'Caller', cell: row => row.caller || <em>those with a name</em> },
            { title: 'Identified by', class: 'broad', cell: row => <bdi>{row.what}</bdi> },
            { title: 'Expires', class: 'wide-only', cell: row => (row.notAfter ? date(row.notAfter) : '–') },
            {
              title: 'Actions',
              class: 'buttons',
              cell: ({ what, credential }) => (
                <WriteButton
                  needs="peering"
                  class="small"
                  aria-label={`Remove ${what}`}
                  onClick={() => removeCredential(guest, what, credential)}
                >
                  Remove
                </WriteButton>
              ),
            },
          ]}
        />
      </Card>
      <Card title="URLs">
        <Table
          name="urls"
          rows={Object.values(URLs)}
          id={url => url}
          empty={<Empty title="No service can be called" />}
          columns={[{ title: 'URL', cell: url => url }]}
        />
      </Card>
    </>
  )
}
