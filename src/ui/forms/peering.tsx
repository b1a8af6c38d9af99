/** The forms for the two steps of a peering: one cluster creates an invitation or a token, and the other one enters it. */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { holdCause } from '../../mesh/peering/hold.ts'
import { statedName } from '../../mesh/peering/partner-meta.ts'
import type { Peering } from '../../mesh/peering/peering.ts'
import { fillPath } from '../../wire/api/path.ts'
import type { InviteResult } from '../../wire/sharing/invitation.ts'
import { Refusal } from '../../wire/views/field-names.ts'
import { api, readView, withCas } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { confirmRemoval, finish, Form, openDialog, openLoaded } from '../parts/dialog.tsx'
import { DiffLines } from '../parts/diff-lines.tsx'
import { Check, CopyField, Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go } from '../route.ts'
import { date, words } from '../text.ts'
import { guardRecord } from './conflict.ts'

const nameHint = 'What this cluster calls the other one: lower-case letters, digits and dashes.'

/** The name and metadata of an existing peering. The metadata is sent again, because the request replaces it. */
interface Known {
  name?: string
  meta?: Record<string, string> | undefined
}

export const invite = (name?: string) => openDialog(<InviteForm name={name} />)
export const createPeeringToken = ({ name, meta }: Known) => openDialog(<TokenForm name={name} meta={meta} />)
export const enterPeeringToken = ({ name, meta }: Known) => openDialog(<EstablishForm name={name} meta={meta} />)

/** Returns the `guardRecord` of a peering. It compares which cluster has the name, and ignores the stream's figures. */
function guardPeering(opened: Peering) {
  const read = async () => {
    const stored = await readView('peer', { name: opened.name })
    if (!stored) throw new Error(`The partner ${opened.name} was deleted in the meantime.`)
    return stored
  }
  const textOf = ({ id, peerId, remote, hold, meta }: Peering) =>
    JSON.stringify({ ID: id, PeerID: peerId || undefined, Datacenter: remote.datacenter, Hold: hold, Meta: meta }, undefined, 2)
  return guardRecord(`The partner ${opened.name}`, opened, read, textOf)
}

export function deletePeering(peering: Peering): void {
  const readStored = guardPeering(peering)
  const consequence =
    'Calls between the two clusters stop, and the imported services are removed. Shares and ports stay. To connect again, you need a new invitation.'
  confirmRemoval('Delete', `the peering with ${peering.name}`, consequence, async () => {
    await api('DELETE', withCas(fillPath('/v1/peering/*', peering.name), (await readStored()).modifyIndex))
    go('peers')
  })
}

export function offboard(peering: Peering): void {
  const readStored = guardPeering(peering)
  const consequence = peering.isGuest
    ? 'Its connections are closed, and its callers, shares and limits are removed.'
    : 'The peering, its shares, imports and limits are removed, and its ports are closed. Routes and splits that lead to it stay, and their calls fail.'
  let hasBegun = false
  const run = async () => {
    // The peering is deleted first, so a retry must not need it.
    const isGone = hasBegun && !(await readView('peer', { name: peering.name }))
    const path = isGone ? '/v1/isthmus/offboard' : withCas('/v1/isthmus/offboard', (await readStored()).modifyIndex)
    hasBegun = true
    await api('POST', path, { Peer: peering.name })
    go('peers')
    finish(`Offboarded ${peering.name}`)
  }
  openLoaded(async () => {
    const { Removed, Warnings = [] } = await api('POST', '/v1/isthmus/offboard', { Peer: peering.name, DryRun: true })
    return (
      <Form title={`Offboard ${peering.name}?`} submit={{ text: 'Offboard', run, isDangerous: true }}>
        <p>{consequence}</p>
        {Warnings.map(each => (
          <Notice tone="warn">{each}</Notice>
        ))}
        <DiffLines lines={Removed.map(each => `- ${each}`)}>Removes</DiffLines>
      </Form>
    )
  })
}

export function confirmPartner(peering: Peering): void {
  const { name } = peering
  const readStored = guardPeering(peering)
  const run = async () => {
    const stored = await readStored()
    const body = stored.hold === 'misnamed' ? { CallsItself: statedName(stored) } : { Inherit: true }
    await api('PUT', withCas(fillPath('/v1/isthmus/partners/*', name), stored.modifyIndex), body)
    finish(`Confirmed ${name}`)
  }
  openDialog(
    <Form title={`Confirm ${name}?`} submit={{ text: 'Confirm partner', run, isDangerous: true }}>
      <p>
        {name} is held, because {holdCause(peering)}. If you confirm it, the new partner gets everything that is shared with {name}, and
        receives the calls to {name}.
      </p>
    </Form>,
  )
}

function usePeerName(known: Known) {
  const [name, setName] = useState(known.name ?? '')
  const request = async () => {
    // The token may lack `peering:read`.
    const stored = known.name ? null : await readView('peer', { name }).catch(() => null)
    // An invitation that could not be accepted may have left a pending peering, which a retry completes.
    if (stored && !(stored.state === 'PENDING' && stored.peerId))
      throw new Error(`The partner ${name} already exists. Choose another name, or renew the peering on its page.`)
    return { PeerName: name, Meta: known.meta }
  }
  const field = <Field label="Name of the peer" required disabled={!!known.name} hint={nameHint} value={name} onChange={setName} />
  return { name, field, request }
}

function InviteForm(known: Known) {
  const { name, field, request } = usePeerName(known)
  const [made, setMade] = useState<InviteResult>()
  // Both hold a name, so that a confirmation does not pass to a name that is typed later.
  const [usedName, setUsedName] = useState<string>()
  const [renewedName, setRenewedName] = useState<string>()
  const run = async () => {
    try {
      setMade(await api('POST', '/v1/isthmus/invitations', { PeerName: (await request()).PeerName, Renew: renewedName === name }))
    } catch (error) {
      if (error instanceof Refusal && error.reason === 'name-in-use') setUsedName(name)
      throw error
    }
  }
  if (made)
    return (
      <Secret label="Invitation" name={name} value={made.Invitation} isNew={!known.name} warnings={made.Warnings}>
        Send it over a private channel. It works once, until {date(made.ExpiresAt)}. The partner saves it as a file, and runs{' '}
        <code>isthmus up --name {name} --accept FILE</code>, or <code>isthmus accept FILE</code> where isthmus runs already.
      </Secret>
    )
  return (
    <Form
      title="Invite a partner"
      submit={{ text: 'Create invitation', run }}
      other={{ text: 'Create a token', run: () => createPeeringToken(known) }}
    >
      <p>The partner will dial this cluster. If it runs Consul, create a token instead.</p>
      {field}
      {usedName === name && (
        <Check checked={renewedName === name} onChange={is => setRenewedName(is ? name : undefined)}>
          This is the same partner. Whoever accepts the invitation gets the shares and imports of {name}.
        </Check>
      )}
    </Form>
  )
}

function Secret(props: { label: string; name: string; value: string; isNew: boolean; warnings?: string[]; children: ComponentChildren }) {
  const { label, name, value, isNew, warnings, children } = props
  const peer = useView('peers').value?.find(each => each.id === name)
  return (
    <Form title={`${label} for ${name}`} other={isNew ? { text: `Go to ${name}`, run: () => go('peer', { name }) } : undefined}>
      <p>{children}</p>
      {warnings?.map(each => (
        <Notice tone="warn">{each}</Notice>
      ))}
      <CopyField label={label} rows={5} value={value} />
      <div role="status">
        {peer?.hold ? (
          <Notice tone="warn">{name} is held. Its page says why, and lets you confirm it.</Notice>
        ) : peer?.state === 'ACTIVE' ? (
          <Notice tone="good">{name} is connected.</Notice>
        ) : (
          <Notice tone="info">Waiting for {name} to connect…</Notice>
        )}
      </div>
    </Form>
  )
}

function TokenForm(known: Known) {
  const { name, field, request } = usePeerName(known)
  const [addresses, setAddresses] = useState('')
  const [made, setMade] = useState('')
  const run = async () => {
    const answer = await api('POST', '/v1/peering/token', {
      ...(await request()),
      ServerExternalAddresses: words(addresses),
    })
    setMade(answer.PeeringToken)
  }
  if (made)
    return (
      <Secret label="Peering token" name={name} value={made} isNew={!known.name}>
        Enter it in the other cluster. The token is a secret, works once, and is not shown again.
      </Secret>
    )
  return (
    <Form title="Create a peering token" submit={{ text: 'Create token', run }}>
      <p>The other cluster will dial this one. If it cannot, as behind NAT, create the token there and enter it here.</p>
      {field}
      <Field
        label="External addresses"
        placeholder="host:8503"
        hint="Only if the peer reaches this cluster's servers through a load balancer or NAT."
        value={addresses}
        onChange={setAddresses}
      />
    </Form>
  )
}

function EstablishForm(known: Known) {
  const { name, field, request } = usePeerName(known)
  const [token, setToken] = useState('')
  const [invitedAs, setInvitedAs] = useState('')
  const run = async () => {
    const body = { ...(await request()), PeeringToken: token.trim(), InvitedAs: invitedAs, DiscardOnFailure: true }
    const { Warnings = [] } = await api('POST', '/v1/peering/establish', body)
    finish([`Established the peering with ${name}`, ...Warnings].join('. '))
    go('peer', { name })
  }
  return (
    <Form title="Accept an invitation" submit={{ text: 'Accept invitation', run }}>
      {field}
      <Field
        label="Invitation or peering token"
        required
        rows={5}
        hint="From the other cluster, which may run isthmus or Consul."
        value={token}
        onChange={setToken}
      />
      <Field
        label="Invited as"
        trims
        hint="Only if the inviter knows this cluster by another name."
        value={invitedAs}
        onChange={setInvitedAs}
      />
    </Form>
  )
}
