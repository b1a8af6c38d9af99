/** The forms that import a peer's service for a caller, and withdraw that. The agent computes the change. */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ImportRow } from '../../wire/sharing/imports.ts'
import type { Entry } from '../../wire/views/ui-views.ts'
import { api, readEntry } from '../live/api.ts'
import { finish, Form, openDialog, openPreview } from '../parts/dialog.tsx'
import { Field, ServiceField } from '../parts/fields.tsx'
import { preview, Review } from './change.tsx'
import { dryRun } from './dry-run.ts'
import { portCaller, previewPort, removePort } from './port.tsx'
import { Review as ShareReview } from './share.tsx'
import { unsharedNotes } from './unshared-note.ts'

type Pair = Pick<ImportRow, 'Service' | 'Peer' | 'Caller'>

/** Previews the entries of the agent's dry run, to show the calls that they change. */
async function previewImport(method: 'PUT' | 'DELETE', { Service, Peer, Caller }: Pair, host = '') {
  const target = `${Service}@${Peer}`
  const body = { Services: [target], Callers: [Caller], ...(host && { Hosts: [host] }) }
  const { planned, save } = await dryRun(fields => api(method, '/v1/isthmus/imports', { ...body, ...fields }))
  const entries = planned.Entries as Entry[]
  if (planned.Diff.length === 0) throw new Error(`${target} is already ${method === 'PUT' ? 'imported' : 'withdrawn'} for ${Caller}.`)
  const changes = await Promise.all(entries.map(async after => ({ before: await readEntry(after.Kind, after.Name), after })))
  const commit = async () => {
    const { StillAllowed } = await save()
    if (StillAllowed?.length) finish(`Saved, but a wider import still lets ${Caller} call ${target}`)
    else finish(`${method === 'PUT' ? 'Imported' : 'Unimported'} ${target}`)
  }
  const previewed = await preview(changes, { Lifts: method === 'PUT' ? [{ Service, Peer, Caller }] : [] })
  if (method === 'PUT') previewed.answer.Notes.unshift(...(await unsharedNotes(Service, Peer, Caller)))
  return { ...previewed, commit, verb: method === 'PUT' ? 'Import' : 'Unimport' }
}

export const addImport = (given: Pair) => openDialog(<ImportForm {...given} />)

function ImportForm({ Service, Peer, Caller }: Pair) {
  const [service, setService] = useState(Service)
  const [caller, setCaller] = useState(Caller)
  const [host, setHost] = useState('')
  const [listen, setListen] = useState(Caller === portCaller ? 'auto' : '')
  const [review, setReview] = useState<VNode>()
  if (review) return review
  const back = { text: 'Back', run: () => setReview(undefined) }
  const run = async () => {
    if (!listen) return setReview(<Review {...await previewImport('PUT', { Service: service, Peer, Caller: caller }, host)} back={back} />)
    const fields = { Callers: caller === portCaller ? [] : [caller], Hosts: host ? [host] : [] }
    setReview(<ShareReview {...await previewPort(service, Peer, listen, fields)} back={back} />)
  }
  return (
    <Form title={`Import from ${Peer}`} submit={{ text: 'Preview', run }}>
      <p class="muted">From the first import on, only the listed services may call {Peer}.</p>
      <div class="fields">
        <ServiceField label="Service" required placeholder="Name; may end in *" peer={Peer} value={service} onChange={setService} />
        <ServiceField label="Caller" required placeholder="Name, or * for all" peer="" value={caller} onChange={setCaller} />
      </div>
      <Field
        label="Port"
        trims
        placeholder="Optional, such as 8080, or auto"
        hint="Opens a port on the agent's host. Every program there can call the service through it, as the caller host."
        value={listen}
        onChange={setListen}
      />
      <Field
        label="Host name"
        placeholder="Optional, such as api.partner.example or git.partner.example:22"
        value={host}
        onChange={setHost}
      />
    </Form>
  )
}

export function removeImport(row: ImportRow): void {
  if (row.Caller === portCaller) return removePort(row.Service, row.Peer)
  openPreview(async again => <Review {...await previewImport('DELETE', row)} back={again} />)
}
