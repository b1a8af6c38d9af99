/**
 * All changes of config entries go through this file: the user fills in a form, sees a preview from the agent's `whatif` endpoint, and
 * confirms. The write is a check-and-set, so it fails if the entry has changed since it was read.
 */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import type { Entry, WhatIfAnswer } from '../../wire/views/ui-views.ts'
import { fillPath } from '../../wire/api/path.ts'
import { withRemovals } from './removals.ts'
import { entryText } from '../entries.ts'
import { api, conflict, readEntry, withCas } from '../live/api.ts'
import { finish, Form, type Action } from '../parts/dialog.tsx'
import { Icon } from '../parts/icon.tsx'
import { Name, Notice, Status } from '../parts/status.tsx'
import { counted, messageOf, number, parseName } from '../text.ts'
import { DetachedProxies } from './detached-proxies.tsx'

/** `before` is null for a new entry, and `after` is null for a deleted one. */
export interface Change<Kind extends Entry = Entry> {
  before: Kind | null
  after: Kind | null
}

interface Previewed {
  changes: Change[]
  answer: WhatIfAnswer
  /** Makes the changes by an operation of the agent, instead of writing the entries. */
  commit?: () => Promise<void>
}

type Plan = () => Change[] | Promise<Change[]>

const titleOf = ({ before, after }: Change) => `${(after ?? before)!.Kind} ${(after ?? before)!.Name ?? ''}`.trim()

/**
 * Converts an entry for writing. The entry `mesh` is read and deleted by that name, but written without a name. A restriction that the user
 * has removed must be sent as an empty value.
 */
function asWritten(before: Entry | null, entry: Entry): object {
  return withRemovals(before, entry.Kind === 'mesh' ? { ...entry, Name: undefined } : entry)
}

/**
 * Returns the API path of an entry. Browsers drop the path segments `.` and `..`, even if escaped. For these two names, the slash before
 * the name is escaped, so that the name is not a segment of its own.
 */
const pathOf = ({ Kind, Name }: Entry) =>
  fillPath('/v1/config/*', `${Kind}${/^\.\.?$/.test(Name) ? '%2F' : '/'}${encodeURIComponent(Name)}`)

/** Set `Lifts` if a command's operation will store the changes, because that also opens revoked calls. */
export async function preview(changes: Change[], options: { Lifts?: boolean } = {}): Promise<Previewed> {
  // Reject a new name with unprintable characters. The agent refuses them in a URL path, so the entry could not be deleted later.
  const unprintable = changes.find(({ before, after }) => !before && /[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/u.test(after?.Name ?? ''))
  if (unprintable) throw new Error(`The name of ${titleOf(unprintable)} has an invisible character. Type it again.`)
  const Write = changes.flatMap(({ before, after }) => (after ? { ...asWritten(before, after) } : []))
  const Delete = changes.flatMap(({ before, after }) => (before && !after ? { Kind: before.Kind, Name: before.Name } : []))
  return { changes, answer: await api('POST', '/v1/isthmus/whatif', { Write, Delete, ...options }) }
}

/** Saves the changes in order. The API has no transaction for config entries, so an error lists the entries that were already saved. */
async function save(changes: readonly Change[]): Promise<void> {
  for (const [i, change] of changes.entries()) {
    const { before, after } = change
    const cas = before?.ModifyIndex ?? 0
    try {
      const isDone = await (after
        ? api('PUT', withCas('/v1/config', cas), asWritten(before, after))
        : api('DELETE', withCas(pathOf(before!), cas)))
      if (isDone !== true) throw conflict(titleOf(change))
    } catch (cause) {
      throw i === 0 ? cause : new Error(`${messageOf(cause)}\nAlready saved: ${changes.slice(0, i).map(titleOf).join(', ')}.`, { cause })
    }
  }
  finish(`Saved ${changes.map(titleOf).join(', ')}`)
}

export function ChangeForm({
  title,
  plan,
  remove,
  notes = [],
  children,
}: {
  title: string
  plan: Plan
  remove?: Plan | undefined
  /** Notes to show in the preview, before the agent's own notes. */
  notes?: string[]
  children: ComponentChildren
}) {
  const [previewed, setPreviewed] = useState<Previewed>()
  if (previewed) return <Review {...previewed} back={{ text: 'Back', run: () => setPreviewed(undefined) }} />
  const show = (make: Plan) => async () => {
    const { changes, answer } = await preview(await make())
    setPreviewed({ changes, answer: { ...answer, Notes: [...notes, ...answer.Notes] } })
  }
  return (
    <Form
      title={title}
      submit={{ text: 'Preview', run: show(plan) }}
      other={remove && { text: 'Delete', run: show(remove), isDangerous: true }}
    >
      {children}
    </Form>
  )
}

export function Review({ changes, answer: { Changed, ChangedCount, Breaks, Tried, Notes }, commit, back }: Previewed & { back?: Action }) {
  return (
    <Form title="What would change" submit={{ text: 'Save', run: commit ?? (() => save(changes)) }} other={back}>
      <Notice tone={Breaks ? 'warn' : 'info'}>
        <strong>
          {number(ChangedCount)} of {counted(Tried, 'tested call')}
        </strong>{' '}
        would get another verdict or target.
        {Breaks && ' Some that may currently succeed would fail.'}
      </Notice>
      <DetachedProxies entries={changes.map(({ before, after }) => (after ?? before)!)} calls={Changed} />
      {Notes.map(note => (
        <Notice tone="warn">{note}</Notice>
      ))}
      {Changed.length > 0 && (
        <ul class="changed" aria-label="Calls that change" tabIndex={0}>
          {Changed.map(({ Source, Destination, Request, Before, After }) => (
            <li>
              <span class="line">
                <Name {...parseName(Source)} /> {Destination.includes('://') ? 'at' : 'calls'} <Name {...parseName(Destination)} />{' '}
                <code>{Request}</code>
              </span>
              <span class="line">
                <Status of={Before.Verdict} targets={Before.Targets} />
                <Icon name="arrow" />
                <span class="unseen">becomes</span>
                <Status of={After.Verdict} targets={After.Targets} />
              </span>
              <p class="hint">{After.Text}</p>
            </li>
          ))}
          {ChangedCount > Changed.length && <li class="muted">and {number(ChangedCount - Changed.length)} more</li>}
        </ul>
      )}
      {changes.map(change => (
        <Difference {...change} />
      ))}
    </Form>
  )
}

/** Shows a diff of the entry: all lines from the first to the last that differ, with a few lines of context. */
function Difference(change: Change) {
  const lines = (entry: Entry | null) => (entry ? entryText(entry).split('\n') : [])
  const [before, after] = [lines(change.before), lines(change.after)]
  const most = Math.min(before.length, after.length)
  let [head, tail] = [0, 0]
  while (head < most && before[head] === after[head]) head += 1
  while (head + tail < most && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1
  const kept = (from: number, to: number) => after.slice(Math.max(0, from), to).map(line => <span>{`  ${line}`}</span>)
  return (
    <figure class="difference">
      <figcaption>
        {change.before ? (change.after ? 'Change' : 'Delete') : 'Create'} <strong>{titleOf(change)}</strong>
      </figcaption>
      <pre>
        {kept(head - 3, head)}
        {before.slice(head, before.length - tail).map(line => (
          <del>{`- ${line}`}</del>
        ))}
        {after.slice(head, after.length - tail).map(line => (
          <ins>{`+ ${line}`}</ins>
        ))}
        {kept(after.length - tail, after.length - tail + 3)}
      </pre>
    </figure>
  )
}

export async function toHttp(service: string): Promise<Change<Entry & { Protocol?: string }>> {
  const before = await readEntry('service-defaults', service)
  return { before, after: { Kind: 'service-defaults', Name: service, ...before, Protocol: 'http' } }
}
