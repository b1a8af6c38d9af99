/**
 * Creates a guest (a partner that calls with a client certificate), and adds and removes its credentials. Each write is a check-and-set of
 * the whole guest.
 */
import { useState } from 'preact/hooks'
import type { GuestCertificate, GuestView } from '../../wire/sharing/guests.ts'
import { fillPath } from '../../wire/api/path.ts'
import type { RequestOf } from '../../wire/api/api.ts'
import type { Entry } from '../../wire/views/ui-views.ts'
import { api, readEntry, withCas } from '../live/api.ts'
import { useView, withQuery } from '../live/views.ts'
import { confirmRemoval, finish, Form, openDialog, openLoaded } from '../parts/dialog.tsx'
import { CopyField, Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go } from '../route.ts'
import { store } from './change.tsx'

type Known = Pick<GuestView, 'Name' | 'CAs' | 'Callers' | 'ModifyIndex'>
type Mesh = Entry & { Guests?: { Domain?: string } }

/** Opens the form that adds a credential to `guest`. Without that argument, the form creates a new guest. */
export const addCredential = (guest?: Known) => openDialog(<CredentialForm guest={guest} />)

/** `credential` is a certificate in PEM, or a subject alternative name. */
export function removeCredential(guest: Known, what: string, credential: string): void {
  const consequence = 'Clients that use it are refused, and their connections are closed. A caller is removed with its last credential.'
  confirmRemoval('Remove', what, consequence, async () => {
    const stored = await readGuest(guest.Name)
    await write(stored, bodyOf(stored, credential))
  })
}

/** Reads the guest just before a write, so that the write keeps the credentials that others have added or removed. */
async function readGuest(name: string): Promise<Known> {
  const [guest] = (await api('GET', withQuery('/v1/isthmus/guests', { name }))).Guests
  if (!guest) throw new Error(`The guest ${name} was deleted in the meantime.`)
  return guest
}

async function setDomain(Domain: string): Promise<void> {
  const before = await readEntry<Mesh>('mesh', 'mesh')
  if (before?.Guests?.Domain === Domain) return
  const after: Mesh = { Kind: 'mesh', Name: 'mesh', ...before, Guests: { ...before?.Guests, Domain } }
  await store([{ before, after }])
}

export function showInstructions(name: string): void {
  openLoaded(async () => {
    const { Text, Notes } = await api('GET', fillPath('/v1/isthmus/guests/:name/instructions', encodeURIComponent(name)))
    return (
      <Form title={`Instructions for ${name}`}>
        {Notes.map(each => (
          <Notice tone="warn">{each}</Notice>
        ))}
        <CopyField label="Text to send; it contains no secret" rows={16} value={Text} />
      </Form>
    )
  })
}

function bodyOf({ CAs, Callers }: Known, removed = '') {
  const pems = (all: GuestCertificate[]) => all.map(each => each.PEM).filter(each => each !== removed)
  const callers = Callers.map(({ Name, Certificates, SubjectAltNames }) => ({
    Name,
    Certificates: pems(Certificates),
    SubjectAltNames: SubjectAltNames.filter(each => each !== removed),
  }))
  return { CAs: pems(CAs), Callers: callers.filter(each => each.Certificates.length + each.SubjectAltNames.length > 0) }
}

const write = ({ Name, ModifyIndex }: Known, body: RequestOf<'PUT', '/v1/isthmus/guests/:name'>) =>
  api('PUT', withCas(fillPath('/v1/isthmus/guests/:name', encodeURIComponent(Name)), ModifyIndex), body)

function CredentialForm({ guest }: { guest: Known | undefined }) {
  const [name, setName] = useState(guest?.Name ?? '')
  const [caller, setCaller] = useState('')
  const [pem, setPem] = useState('')
  const [altName, setAltName] = useState('')
  const [domain, setTypedDomain] = useState<string>()
  const mesh: Mesh | null | undefined = useView('entry', { kind: 'mesh', name: 'mesh' }).value
  // The domain is saved first, so it must stay editable until a guest depends on it.
  const isFirst = useView('peers').value?.every(each => !each.isGuest) === true
  const needsDomain = !guest && mesh !== undefined && (isFirst || !mesh?.Guests?.Domain)
  const run = async () => {
    if (needsDomain && domain !== undefined) await setDomain(domain)
    const known = guest ? await readGuest(guest.Name) : { Name: name.toLowerCase(), CAs: [], Callers: [], ModifyIndex: 0 }
    const { CAs, Callers } = bodyOf(known)
    if (!Callers.some(each => each.Name === caller)) Callers.push({ Name: caller, Certificates: [], SubjectAltNames: [] })
    const edited = Callers.find(each => each.Name === caller)!
    if (altName) edited.SubjectAltNames.push(altName)
    if (pem) (altName ? CAs : edited.Certificates).push(pem)
    const { Warnings } = await write(known, { CAs, Callers })
    finish([`Saved the guest ${known.Name}`, ...Warnings].join('; '))
    go('peer', { name: known.Name })
  }
  return (
    <Form
      title={guest ? `Add a certificate to ${name}` : 'Create a guest'}
      submit={{ text: guest ? 'Add certificate' : 'Create guest', run }}
    >
      {!guest && <Field label="Name of the guest" required trims hint="A partner who runs no mesh." value={name} onChange={setName} />}
      {needsDomain && (
        <Field
          label="Domain for all guests"
          required
          trims
          placeholder="Such as partners.example.com"
          hint="Guests call SERVICE--GUEST.DOMAIN. Point these names to your mesh gateways."
          value={domain ?? mesh?.Guests?.Domain ?? ''}
          onChange={setTypedDomain}
        />
      )}
      <Field label="Caller" required trims hint="Shares name it as CALLER@GUEST." value={caller} onChange={setCaller} />
      <Field label="Certificate" required={!altName} rows={6} hint="In PEM, without its key." value={pem} onChange={setPem} />
      <Field
        label="DNS name or URI"
        trims
        hint="Leave it empty to pin the certificate. With a name, the certificate is the partner's CA, which may issue any certificate with that name."
        value={altName}
        onChange={setAltName}
      />
    </Form>
  )
}
