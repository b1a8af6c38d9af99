/** The forms that open and close a port which leads to a peer's service. The preview shows the agent's dry run. */
import { useState } from 'preact/hooks'
import { api } from '../live/api.ts'
import { finish, Form, openDialog, openPreview } from '../parts/dialog.tsx'
import { Field, ServiceField } from '../parts/fields.tsx'
import { words } from '../text.ts'
import { dryRun } from './dry-run.ts'
import { Review } from './share.tsx'
import { unsharedNotes } from './unshared-note.ts'

/** The service that makes the calls of all ports. */
export const portCaller = 'host'

async function preview(method: 'PUT' | 'DELETE', body: object, target: string) {
  const { planned, save } = await dryRun(fields => api(method, '/v1/isthmus/ports', { ...body, ...fields }))
  const verb = method === 'PUT' ? 'Open port' : 'Unimport'
  return { ...planned, service: portCaller, verb, save: () => save().then(({ Port }) => finish(Port ?? `Unimported ${target}`)) }
}

/** `fields` are the further fields of the request. */
export async function previewPort(Service: string, Peer: string, Listen: string, fields: object) {
  const planned = await preview('PUT', { Service, Peer, Listen, ...fields }, `${Service}@${Peer}`)
  return { ...planned, Warnings: [...(await unsharedNotes(Service, Peer, portCaller)), ...planned.Warnings] }
}

export const addPort = (peer: string) => openDialog(<PortForm peer={peer} />)

export function removePort(service: string, peer: string): void {
  openPreview(async again => (
    <Review {...await preview('DELETE', { Peer: peer, Services: [service] }, `${service}@${peer}`)} back={again} />
  ))
}

function PortForm({ peer }: { peer: string }) {
  const [service, setService] = useState('')
  const [listen, setListen] = useState('')
  const [origins, setOrigins] = useState('')
  const [previewed, setPreviewed] = useState<Awaited<ReturnType<typeof preview>>>()
  if (previewed) return <Review {...previewed} back={{ text: 'Back', run: () => setPreviewed(undefined) }} />
  const run = async () => setPreviewed(await previewPort(service, peer, listen, origins ? { AllowedOrigins: words(origins) } : {}))
  return (
    <Form title={`Open a port to ${peer}`} submit={{ text: 'Preview', run }}>
      <p class="muted">Opens a port on the agent's host. Every program there can call the service through it.</p>
      <div class="fields">
        <ServiceField label="Service" required peer={peer} value={service} onChange={setService} />
        <Field label="Port" required trims placeholder="Such as 8080, or auto" value={listen} onChange={setListen} />
      </div>
      <Field
        label="Web sites that may use it"
        trims
        placeholder="Optional, such as https://app.example"
        value={origins}
        onChange={setOrigins}
      />
    </Form>
  )
}
