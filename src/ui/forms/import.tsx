/** Adds a caller to the imported-services entry of a peer, or removes one. The entry and its hosts always stay, as with `isthmus unimport`. */
import { useState } from 'preact/hooks'
import type { ImportRow } from '../../wire/imports.ts'
import type { Entry } from '../../wire/ui-views.ts'
import { readEntry } from '../live/api.ts'
import { openDialog, openLoaded } from '../parts/dialog.tsx'
import { Field, ServiceField } from '../parts/fields.tsx'
import { isSame } from '../text.ts'
import { ChangeForm, preview, Review, type Change } from './change.tsx'
import { portCaller, removePort } from './port.tsx'

type Pair = Pick<ImportRow, 'Service' | 'Peer' | 'Caller'>
type Imports = Entry & {
  Services?: { Name: string; Callers?: string[]; Hosts?: string[]; AllowedOrigins?: string[] }[]
  Exceptions?: { Peer: string; Name: string; Callers: string[] }[]
}

export const importsKind = 'imported-services'

export const addImport = (given: Pair) => openDialog(<ImportForm {...given} />)

function ImportForm({ Service, Peer, Caller }: Pair) {
  const [service, setService] = useState(Service)
  const [caller, setCaller] = useState(Caller)
  const [host, setHost] = useState('')
  const plan = async (): Promise<Change<Imports>[]> => {
    const before = await readEntry<Imports>(importsKind, Peer)
    const items = before?.Services ?? []
    const item = items.find(each => isSame(each.Name, service))
    const added = (list: string[] = [], value: string) => [...new Set([...list, value].filter(Boolean))]
    const next = { ...item, Name: item?.Name ?? service, Callers: added(item?.Callers, caller), Hosts: added(item?.Hosts, host) }
    const Services = item ? items.with(items.indexOf(item), next) : [...items, next]
    return [{ before, after: { Kind: importsKind, Name: Peer, ...before, Services } }]
  }
  return (
    <ChangeForm title={`Import from ${Peer}`} plan={plan}>
      <p class="muted">From the first import on, only the listed services may call {Peer}.</p>
      <div class="fields">
        <ServiceField label="Service" required placeholder="Name; may end in *" peer={Peer} value={service} onChange={setService} />
        <ServiceField label="Caller" required placeholder="Name, or * for all" peer="" value={caller} onChange={setCaller} />
      </div>
      <Field label="Host name" placeholder="Optional, such as api.partner.example" value={host} onChange={setHost} />
    </ChangeForm>
  )
}

export function removeImport(row: ImportRow): void {
  if (row.Caller === portCaller) return removePort(row.Service, row.Peer)
  openLoaded(async () => {
    const changes = [...(row.IsFromAllPeers ? [await exception(row)] : []), ...(row.Consent === 'listed' ? [await removal(row)] : [])]
    return <Review {...await preview(changes)} />
  })
}

async function storedImports(peer: string): Promise<Imports> {
  const stored = await readEntry<Imports>(importsKind, peer)
  if (!stored) throw new Error(`${peer} has no imports any more.`)
  return stored
}

async function exception({ Service, Peer, Caller }: Pair): Promise<Change<Imports>> {
  const before = await storedImports('*')
  return { before, after: { ...before, Exceptions: [...(before.Exceptions ?? []), { Peer, Name: Service, Callers: [Caller] }] } }
}

async function removal({ Service, Peer, Caller }: Pair): Promise<Change<Imports>> {
  const before = await storedImports(Peer)
  const Services = (before.Services ?? []).flatMap(item => {
    if (!isSame(item.Name, Service)) return item
    const Callers = (item.Callers ?? []).filter(each => each !== Caller)
    const AllowedOrigins = Caller === '*' && !Callers.includes(portCaller) ? [] : (item.AllowedOrigins ?? [])
    return Callers.length + AllowedOrigins.length === 0 && !item.Hosts?.length ? [] : { ...item, Callers, AllowedOrigins }
  })
  return { before, after: { ...before, Services } }
}
