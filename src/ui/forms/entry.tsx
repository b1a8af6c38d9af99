/** Edits a config entry of any kind as JSON. */
import { useRef, useState } from 'preact/hooks'
import type { Entry } from '../../wire/views/ui-views.ts'
import { entryText } from '../entries.ts'
import { readEntry } from '../live/api.ts'
import { openLoaded } from '../parts/dialog.tsx'
import { Field, Select } from '../parts/fields.tsx'
import { messageOf } from '../text.ts'
import { ChangeForm, useGuardedEntry } from './change.tsx'
import { useEdits } from './conflict.ts'

const templates: Record<string, object> = {
  'service-defaults': { Protocol: 'http' },
  'service-router': { Routes: [{ Match: { HTTP: { PathPrefix: '/v2' } }, Destination: { Service: '' } }] },
  'service-splitter': { Splits: [{ Weight: 100 }] },
  'service-resolver': { Failover: { '*': { Targets: [{ Peer: '' }] } } },
  'sameness-group': { IncludeLocal: true, DefaultForFailover: false, Members: [{ Peer: '' }] },
  'proxy-defaults': { Name: 'global', Config: { protocol: 'http' } },
  'imported-services': { Services: [{ Name: '', Callers: [''] }] },
  'jwt-provider': { Issuer: '', JSONWebKeySet: { Local: { JWKS: '' } } },
  'api-gateway': { Listeners: [{ Name: 'http', Port: 8080, Protocol: 'http' }] },
  'http-route': { Parents: [{ Name: '' }], Rules: [{ Matches: [{ Path: { Match: 'prefix', Value: '/' } }], Services: [{ Name: '' }] }] },
  'ingress-gateway': { Listeners: [{ Port: 8080, Protocol: 'http', Services: [{ Name: '', Hosts: [''] }] }] },
  'terminating-gateway': { Services: [{ Name: '' }] },
  mesh: { Name: 'mesh', Peering: { PeerThroughMeshGateways: false } },
}

/** Opens the entry, or a template if there is none. */
export function editEntry(kind: string, name: string): void {
  openLoaded(async () => <EntryForm kind={kind} name={name} before={name ? await readEntry(kind, name) : null} />)
}

function EntryForm({ kind, name, before }: { kind: string; name: string; before: Entry | null }) {
  const template = (Kind: string) => ({ kind: Kind, text: entryText(before ?? { Kind, Name: name, ...templates[Kind] }) })
  const [draft, setDraft] = useState(template(kind))
  /** The text of each template that the user has left, for when they return to it. */
  const drafts = useRef(new Map<string, typeof draft>())
  const readStored = useGuardedEntry(kind, name, before)
  const withEdits = useEdits(before, entry => setDraft({ ...draft, text: entryText(entry) }))
  const plan = async () => {
    const after = parse(draft.text)
    if (before && (after.Kind !== before.Kind || after.Name !== before.Name))
      throw new Error('Kind and Name cannot be changed. Create a new entry instead.')
    if (!before && (await readEntry(after.Kind, after.Name)))
      throw new Error(`${after.Kind} ${after.Name} already exists. Edit that entry.`)
    const stored = before && (await readStored(present => withEdits(present, after)))
    return [{ before: stored, after: withEdits(stored, after) }]
  }
  return (
    <ChangeForm
      title={before ? `Edit ${kind} ${name}` : 'New config entry'}
      plan={plan}
      needs={name ? resourceOf(kind) : undefined}
      remove={before ? async () => [{ before: await readStored(), after: null }] : undefined}
    >
      {!before && (
        <Select
          label="Template"
          value={draft.kind}
          onChange={next => {
            drafts.current.set(draft.kind, draft)
            setDraft(drafts.current.get(next) ?? template(next))
          }}
          options={Object.keys(templates).map(each => [each, each])}
        />
      )}
      <Field label="Entry as JSON" rows={18} value={draft.text} onChange={text => setDraft({ ...draft, text })} />
    </ChangeForm>
  )
}

const resourceOf = (kind: string) => (kind === 'service-intentions' ? 'intention' : kind.startsWith('service-') ? 'service' : 'mesh')

function parse(text: string): Entry {
  let entry: Partial<Entry> | null
  try {
    entry = JSON.parse(text) as typeof entry
  } catch (cause) {
    throw new Error(`This is not JSON: ${messageOf(cause)}`, { cause })
  }
  if (typeof entry?.Kind !== 'string' || typeof entry.Name !== 'string' || entry.Name === '')
    throw new Error('The entry needs a Kind and a Name.')
  return entry as Entry
}
