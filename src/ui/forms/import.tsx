/** The forms that import a peer's service for a caller, and withdraw that. The agent computes the change. */
import { useState } from 'preact/hooks'
import type { ImportRow } from '../../wire/sharing/imports.ts'
import type { Entry } from '../../wire/views/ui-views.ts'
import { api, readEntry } from '../live/api.ts'
import { finish, Form, openDialog, openLoaded } from '../parts/dialog.tsx'
import { Field, ServiceField } from '../parts/fields.tsx'
import { preview, Review } from './change.tsx'
import { dryRun } from './dry-run.ts'
import { portCaller, removePort } from './port.tsx'

type Pair = Pick<ImportRow, 'Service' | 'Peer' | 'Caller'>

/** Previews the entries of the agent's dry run, to show the calls that they change. */
async function previewImport(method: 'PUT' | 'DELETE', { Service, Peer, Caller }: Pair, host = '') {
  const target = `${Service}@${Peer}`
  const body = { Services: [target], Callers: [Caller], ...(host && { Hosts: [host] }) }
  const { planned, save } = await dryRun(fields => api(method, '/v1/isthmus/imports', { ...body, ...fields }))
  const entries = planned.Entries as Entry[]
  if (entries.length === 0) throw new Error(`${target} is already ${method === 'PUT' ? 'imported' : 'withdrawn'} for ${Caller}.`)
  const changes = await Promise.all(entries.map(async after => ({ before: await readEntry(after.Kind, after.Name), after })))
  const commit = async () => {
    const { StillAllowed } = await save()
    if (StillAllowed?.length) finish(`Saved, but a wider import still lets ${Caller} call ${target}`)
    else finish(`${method === 'PUT' ? 'Imported' : 'Unimported'} ${target}`)
  }
  return { ...(await preview(changes, { Lifts: true })), commit }
}

export const addImport = (given: Pair) => openDialog(<ImportForm {...given} />)

function ImportForm({ Service, Peer, Caller }: Pair) {
  const [service, setService] = useState(Service)
  const [caller, setCaller] = useState(Caller)
  const [host, setHost] = useState('')
  const [previewed, setPreviewed] = useState<Awaited<ReturnType<typeof previewImport>>>()
  if (previewed) return <Review {...previewed} back={{ text: 'Back', run: () => setPreviewed(undefined) }} />
  const run = async () => setPreviewed(await previewImport('PUT', { Service: service, Peer, Caller: caller }, host))
  return (
    <Form title={`Import from ${Peer}`} submit={{ text: 'Preview', run }}>
      <p class="muted">From the first import on, only the listed services may call {Peer}.</p>
      <div class="fields">
        <ServiceField label="Service" required placeholder="Name; may end in *" peer={Peer} value={service} onChange={setService} />
        <ServiceField label="Caller" required placeholder="Name, or * for all" peer="" value={caller} onChange={setCaller} />
      </div>
      <Field label="Host name" placeholder="Optional, such as api.partner.example" value={host} onChange={setHost} />
    </Form>
  )
}

export function removeImport(row: ImportRow): void {
  if (row.Caller === portCaller) return removePort(row.Service, row.Peer)
  openLoaded(async () => <Review {...await previewImport('DELETE', row)} />)
}
