/** The forms for the two steps of a peering: one cluster creates a token, and the other one enters it. */
import { useState } from 'preact/hooks'
import { api } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { finish, Form, openDialog } from '../parts/dialog.tsx'
import { CopyField, Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go } from '../route.ts'
import { words } from '../text.ts'

const nameHint = 'What this cluster calls the other one: lower-case letters, digits and dashes.'

/** The name and metadata of an existing peering. The metadata is sent again, because the request replaces it. */
interface Known {
  name?: string
  meta?: Record<string, string> | undefined
}

export const createPeeringToken = ({ name, meta }: Known) => openDialog(<TokenForm name={name} meta={meta} />)
export const enterPeeringToken = ({ name, meta }: Known) => openDialog(<EstablishForm name={name} meta={meta} />)

function usePeerName(known: Known) {
  const [name, setName] = useState(known.name ?? '')
  const peers = useView('peers').value ?? []
  const request = () => {
    if (!known.name && peers.some(each => each.id === name))
      throw new Error(`The peer ${name} already exists. Use a new token on its page.`)
    return { PeerName: name, Meta: known.meta }
  }
  const field = <Field label="Name of the peer" required disabled={!!known.name} hint={nameHint} value={name} onChange={setName} />
  return { name, field, request, state: peers.find(each => each.id === name)?.state }
}

function TokenForm(known: Known) {
  const { name, field, request, state } = usePeerName(known)
  const [addresses, setAddresses] = useState('')
  const [made, setMade] = useState('')
  const run = async () => {
    const answer = await api<{ PeeringToken: string }>('POST', '/v1/peering/token', {
      ...request(),
      ServerExternalAddresses: words(addresses),
    })
    setMade(answer.PeeringToken)
  }
  if (made) {
    return (
      <Form title={`Token for ${name}`} other={known.name ? undefined : { text: `Go to ${name}`, run: () => go('peer', { name }) }}>
        <p>
          In the other cluster, choose <strong>Peers</strong>, then <strong>Enter a token</strong>. The token is a secret, works once, and
          is not shown again.
        </p>
        <CopyField label="Peering token" rows={5} value={made} />
        <div role="status">
          {state === 'ACTIVE' ? (
            <Notice tone="good">{name} is connected.</Notice>
          ) : (
            <Notice tone="info">Waiting for {name} to connect…</Notice>
          )}
        </div>
      </Form>
    )
  }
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
  const run = async () => {
    await api('POST', '/v1/peering/establish', { ...request(), PeeringToken: token.trim() })
    finish(`Established the peering with ${name}`)
    go('peer', { name })
  }
  return (
    <Form title="Enter a peering token" submit={{ text: 'Establish', run }}>
      {field}
      <Field
        label="Peering token"
        required
        rows={5}
        hint="From the other cluster, which may run isthmus or Consul."
        value={token}
        onChange={setToken}
      />
    </Form>
  )
}
