/**
 * The forms that create, edit, renew and revoke a share, which lets a peer's service call a local service. The agent computes the change,
 * and the preview shows its dry run.
 */
import { useState } from 'preact/hooks'
import type { GuestView } from '../../wire/sharing/guests.ts'
import { withFieldNames } from '../../wire/views/field-names.ts'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ShareResult, ShareRow } from '../../wire/sharing/shares.ts'
import type { ServiceRow } from '../../wire/views/ui-views.ts'
import { api, readEntry } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { finish, Form, openDialog, openLoaded, openPreview, unchanged, type Action } from '../parts/dialog.tsx'
import { DiffLines } from '../parts/diff-lines.tsx'
import { Field, PeerField, Select, ServiceField } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { date, isSame, nameText, words } from '../text.ts'
import { guardRecord, useEdits } from './conflict.ts'
import { DetachedProxies } from './detached-proxies.tsx'
import { dryRun } from './dry-run.ts'
import { demandLocal, typedService } from './typed-names.ts'

/** The paths are repeated here, because importing their values would add the schemas to the browser's bundle. */
export const sharesPath = '/v1/isthmus/shares'
export const appsPath = '/v1/isthmus/apps'

const lifetimes = [
  ['1h', '1 hour'],
  ['24h', '1 day'],
  ['168h', '7 days'],
  ['720h', '30 days'],
  ['8760h', '1 year'],
] as const
const never = 'never'

interface Previewed extends ShareResult {
  service: string
  /** The text of the button that makes the change. */
  verb: string
  save: () => Promise<void>
}

async function preview(method: 'PUT' | 'DELETE', service: string, terms: object, app?: object): Promise<Previewed> {
  const subject = app ? { Name: service, ...app } : { Services: [service] }
  const { planned, save } = await dryRun(fields => api(method, app ? appsPath : sharesPath, { ...subject, ...terms, ...fields }))
  return {
    ...planned,
    service,
    verb: method === 'PUT' ? 'Share' : 'Unshare',
    save: async () => {
      const { IsStillOpen, Diff } = await save()
      const done = Diff.length === 0 ? unchanged : `${method === 'PUT' ? 'Shared' : 'Unshared'} ${service}`
      finish(IsStillOpen ? `${Diff.length === 0 ? unchanged : 'Saved'}, but the caller can still call ${service}` : done)
    },
  }
}

export function addShare(service: string, peer: string): void {
  openLoaded(async () => {
    // The token may lack `peering:read`.
    const list = await api('GET', '/v1/isthmus/guests').catch(() => undefined)
    return <ShareForm service={service} caller="" peer={peer} guests={list?.Guests} />
  })
}

export const isExpired = ({ State }: ShareRow) => State === 'expired'

/** Opens the form for an existing share. With `renews`, a new lifetime is preselected. */
export const editShare = (row: ShareRow, renews = isExpired(row)) =>
  openDialog(<ShareForm service={row.Service} caller={row.Caller} peer={row.Peer} row={row} renews={renews} />)

/** Opens the form that renews the caller's expired share of the service. If there is no expired share, the form creates a new one. */
export function openShare(service: string, { service: caller, peer }: ServiceName): void {
  openLoaded(async () => {
    const rows = await api('GET', sharesPath)
    const row = rows.find(each => isExpired(each) && isSame(each.Service, service) && each.Caller === caller && each.Peer === peer)
    return <ShareForm service={service} caller={caller} peer={peer} row={row} renews={row !== undefined} />
  })
}

export function removeShare({ Service, Caller, Peer }: ShareRow): void {
  const callers = Caller ? { Callers: [`${Caller}@${Peer}`] } : { Peers: [Peer] }
  openPreview(async again => <Review {...await preview('DELETE', Service, callers)} back={again} />)
}

interface ShareFormProps {
  service: string
  caller: string
  peer: string
  /** The share to change. Only the terms that the user edits are sent, so the others stay exactly as they are. */
  row?: ShareRow | undefined
  renews?: boolean
  guests?: GuestView[] | undefined
}

const termsOf = (row: ShareRow | undefined) => ({
  Paths: row?.Paths?.join(' ') ?? '',
  Exceptions: row?.Except?.join(' ') ?? '',
  Methods: row?.Methods?.join(' ') ?? '',
  Rate: String(row?.RequestsPerSecond ?? ''),
  Concurrency: String(row?.MaxConcurrentRequests ?? ''),
})

function ShareForm({ row, renews, guests, ...given }: ShareFormProps) {
  const initial = termsOf(row)
  const [fields, setFields] = useState({
    ...given,
    ...initial,
    url: '',
    ca: '',
    serverName: '',
    host: '',
    source: '',
    ttl: renews ? '720h' : '',
  })
  const [readStored] = useState(() => row && guardShare(row))
  const withEdits = useEdits(initial, loaded => setFields(now => ({ ...now, ...loaded })))
  const [previewed, setPreviewed] = useState<Previewed>()
  const peers = useView('peers').value
  const services = useView('services').value
  if (previewed) return <Review {...previewed} back={{ text: 'Back', run: () => setPreviewed(undefined) }} />
  const bind = (name: keyof typeof fields) => ({
    value: fields[name],
    onChange: (value: string) => setFields(now => ({ ...now, [name]: value })),
  })
  const guestCallers = guests?.find(each => each.Name === fields.peer)?.Callers.map(each => each.Name)
  const defaultCaller = guestCallers?.[0] ?? 'host'
  // A renewal adds to the time that the share has left, so that it never shortens the share.
  const extendsExpiry = Boolean(renews && row?.ExpiresAt && !isExpired(row))
  const isApp = fields.url !== ''
  const isTls = /^https:/i.test(fields.url)
  const run = async () => {
    const { service, peer, ttl, Paths, Exceptions, Methods, Rate, Concurrency } = fields
    const caller = fields.caller || defaultCaller
    if (service !== given.service) demandLocal(service, 'Name a service of this cluster.')
    if (service !== given.service && !isApp) await demandKnown(service, services)
    if (!/^\d*\.?\d+$/.test(Rate || '0')) throw new Error(`"${Rate}" is not a rate. Write a number of requests per second, such as 100.`)
    if (!/^\d*$/.test(Concurrency)) throw new Error(`"${Concurrency}" is not a number of requests. Write a whole number, such as 20.`)
    const edit = (present: ShareRow | undefined) => withEdits(termsOf(present), { Paths, Exceptions, Methods, Rate, Concurrency })
    const stored = await readStored?.(edit)
    const isEdited = (name: keyof typeof initial) => edit(stored)[name] !== termsOf(stored)[name]
    const leftS = extendsExpiry ? Math.max(0, Math.ceil((Date.parse(stored!.ExpiresAt) - Date.now()) / 1000) || 0) : 0
    const requests = {
      Paths: isEdited('Paths') ? words(Paths) : stored?.Paths,
      Methods: isEdited('Methods') ? words(Methods.toUpperCase()) : stored?.Methods,
      Except: isEdited('Exceptions') ? words(Exceptions) : stored?.Except,
      // Rules that the form cannot show are replaced only by paths or methods.
      ReplaceRequests: row !== undefined && (row.Paths !== undefined || isEdited('Paths') || isEdited('Methods')),
    }
    const terms = {
      Callers: [nameText(row ? { service: caller, peer } : typedService({ service: caller, peer }, peers))],
      ...((isEdited('Paths') || isEdited('Exceptions') || isEdited('Methods')) && requests),
      ...(ttl === never ? { NeverExpires: true } : ttl && { TTL: `${ttl}${leftS}s` }),
      Limits: {
        ...(isEdited('Rate') && { RequestsPerSecond: Number(Rate), RequestsMaxBurst: 0 }),
        ...(isEdited('Concurrency') && { MaxConcurrentRequests: Number(Concurrency) }),
      },
    }
    const app = isApp
      ? {
          URL: fields.url,
          CA: (isTls && fields.ca) || undefined,
          ServerName: (isTls && fields.serverName) || undefined,
          HostHeader: fields.host || undefined,
          SourceAddress: fields.source || undefined,
        }
      : undefined
    const planned = await preview('PUT', service, terms, app)
    // This follows the dry run, so that Save notices every later change.
    await readStored?.()
    setPreviewed(row ? { ...planned, verb: renews ? 'Renew' : 'Save' } : planned)
  }
  return (
    <Form title={row ? `${renews ? 'Renew' : 'Edit'} share` : 'New share'} needs="mesh" submit={{ text: 'Preview', run }}>
      {row ? (
        <PresentTerms {...row} />
      ) : (
        <>
          <p class="muted">
            Exports the service to the peer and allows its caller. An existing share keeps the terms that you leave empty.
          </p>
          <div class="fields">
            <ServiceField label="Service" required placeholder="Such as api" peer="" {...bind('service')} />
            <Field label="Address" trims placeholder="Port or URL" hint="For a new app, as seen from the agent's host." {...bind('url')} />
          </div>
          {isApp && (
            <div class="fields">
              <Field label="Host header" trims placeholder="Optional" {...bind('host')} />
              <Field label="Source address" trims placeholder="Optional" {...bind('source')} />
            </div>
          )}
          {isTls && (
            <>
              <Field
                label="Trusted certificates"
                rows={3}
                placeholder="The app's CA or its own certificate, in PEM; default: the system's CAs"
                {...bind('ca')}
              />
              <Field label="Name to verify" trims placeholder="Default: the host of the address" {...bind('serverName')} />
            </>
          )}
          <div class="fields">
            <Field
              label="Caller"
              trims
              placeholder={defaultCaller}
              suggestions={guestCallers}
              hint={`A name, or * for all. ${guestCallers ? `The guest has ${guestCallers.join(', ') || 'none'}.` : "Calls through the partner's ports come from host."}`}
              {...bind('caller')}
            />
            <PeerField label="Peer" required {...bind('peer')} />
          </div>
        </>
      )}
      <div class="fields">
        <Field label="Only these paths" placeholder="Such as /v1" {...bind('Paths')} />
        <Field label="Except these paths" placeholder="Such as /admin" {...bind('Exceptions')} />
        <Field label="Only these methods" placeholder="Such as GET" {...bind('Methods')} />
      </div>
      <div class="fields">
        <Field label="Requests per second" trims placeholder="For each instance" {...bind('Rate')} />
        <Field label="Concurrent requests" trims placeholder="For each instance" {...bind('Concurrency')} />
      </div>
      <Select
        label={extendsExpiry ? 'Extend by' : 'Expires after'}
        options={[
          ...(renews ? [] : [['', 'No new expiry'] as const]),
          ...lifetimes,
          ...(row?.ExpiresAt ? [[never, 'Remove the expiry'] as const] : []),
        ]}
        {...bind('ttl')}
      />
    </Form>
  )
}

/** Returns the `guardRecord` of a share. It always throws for a share that was revoked, because an edit would undo that. */
function guardShare(row: ShareRow) {
  const read = async () => {
    const rows = await api('GET', sharesPath)
    const stored = rows.find(({ Service, Caller, Peer }) => Service === row.Service && Caller === row.Caller && Peer === row.Peer)
    if (stored && (stored.State === row.State || ['active', 'expired'].includes(stored.State))) return stored
    throw new Error('The share has ended since this form opened. To allow the caller again, create a new share.')
  }
  const textOf = ({ Access, Limits, ExpiresAt }: ShareRow) => `Access: ${Access}\nLimits: ${Limits || 'none'}\nExpires: ${date(ExpiresAt)}`
  return guardRecord('The share', row, read, textOf)
}

/** Throws if the name has neither instances nor a config entry. `services` is undefined if the token may not list them. */
async function demandKnown(service: string, services: readonly ServiceRow[] | undefined): Promise<void> {
  if (service === '*' || services?.some(each => !each.peer && !each.partition && isSame(each.service, service)) !== false) return
  const kinds = ['service-defaults', 'service-resolver', 'service-splitter', 'service-router']
  if ((await Promise.all(kinds.map(kind => readEntry(kind, service)))).some(Boolean)) return
  throw new Error(`There is no service ${service} here. Correct "Service", or enter its app's port or URL in "Address".`)
}

function PresentTerms(row: ShareRow) {
  const { Service, Caller, Peer, Access, ExpiresAt, Paths, Group } = row
  const expiry = ExpiresAt ? `${isExpired(row) ? 'expired' : 'expires'} on ${date(ExpiresAt)}` : 'does not expire'
  return (
    <>
      <p class="muted">
        The share of {Service} with {Caller}@{Peer} {expiry}. Terms that you do not change stay as they are.
      </p>
      {Group && (
        <Notice tone="warn">
          The sameness group {Group} grants this share. A change here gives {Peer} a share of its own, which stays if {Peer} leaves the
          group. To change it for all members, close this form and select the caller's name.
        </Notice>
      )}
      {Paths === undefined && (
        <Notice tone="warn">This form cannot show the rules of the share: {Access}. Paths or methods that you enter replace them.</Notice>
      )}
    </>
  )
}

export function Review({ service, verb, Diff, Warnings, Commands, save, back }: Previewed & { back: Action }) {
  return (
    <Form title="What would change" submit={{ text: verb, run: save }} other={back}>
      <DetachedProxies entries={[{ Kind: 'service-intentions', Name: service }]} calls={[]} />
      {Warnings.map(warning => (
        <Notice tone="warn">{withFieldNames(warning, Commands)}</Notice>
      ))}
      {Diff.length > 0 ? <DiffLines lines={Diff} /> : <p>Nothing would change.</p>}
    </Form>
  )
}
