/** The forms for the two steps of a peering: one cluster creates an invitation or a token, and the other one enters it. */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { holdCause } from '../../mesh/peering/hold.ts'
import { statedName } from '../../mesh/peering/partner-meta.ts'
import type { Peering } from '../../mesh/peering/peering.ts'
import { fillPath } from '../../wire/api/path.ts'
import type { InviteResult } from '../../wire/sharing/invitation.ts'
import { api } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { finish, Form, openDialog } from '../parts/dialog.tsx'
import { CopyField, Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go } from '../route.ts'
import { date, words } from '../text.ts'

const nameHint = 'What this cluster calls the other one: lower-case letters, digits and dashes.'

/** The name and metadata of an existing peering. The metadata is sent again, because the request replaces it. */
interface Known {
  name?: string
  meta?: Record<string, string> | undefined
}

export const invite = (name?: string) => openDialog(<InviteForm name={name} />)
export const createPeeringToken = ({ name, meta }: Known) => openDialog(<TokenForm name={name} meta={meta} />)
export const enterPeeringToken = ({ name, meta }: Known) => openDialog(<EstablishForm name={name} meta={meta} />)

export function confirmPartner(peering: Peering): void {
  const { name, hold } = peering
  const run = async () => {
    await api(
      'PUT',
      fillPath('/v1/isthmus/partners/*', name),
      hold === 'misnamed' ? { CallsItself: statedName(peering) } : { Inherit: true },
    )
    finish(`Confirmed ${name}`)
  }
  openDialog(
    <Form title={`Confirm ${name}?`} submit={{ text: 'Confirm', run, isDangerous: true }}>
      <p>
        {name} is held, because {holdCause(peering)}. If you confirm it, the new partner gets everything that is shared with {name}, and
        receives the calls to {name}.
      </p>
    </Form>,
  )
}

function usePeerName(known: Known) {
  const [name, setName] = useState(known.name ?? '')
  const peers = useView('peers').value ?? []
  const request = () => {
    if (!known.name && peers.some(each => each.id === name))
      throw new Error(`The peer ${name} already exists. Use a new token on its page.`)
    return { PeerName: name, Meta: known.meta }
  }
  const field = <Field label="Name of the peer" required disabled={!!known.name} hint={nameHint} value={name} onChange={setName} />
  return { name, field, request }
}

function InviteForm(known: Known) {
  const { name, field, request } = usePeerName(known)
  const [made, setMade] = useState<InviteResult>()
  const run = async () => setMade(await api('POST', '/v1/isthmus/invitations', { PeerName: request().PeerName }))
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
      ...request(),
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
    const { Warnings = [] } = await api('POST', '/v1/peering/establish', { ...request(), PeeringToken: token.trim(), InvitedAs: invitedAs })
    finish([`Established the peering with ${name}`, ...Warnings].join('. '))
    go('peer', { name })
  }
  return (
    <Form title="Accept an invitation" submit={{ text: 'Connect', run }}>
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
