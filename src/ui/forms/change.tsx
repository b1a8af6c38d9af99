/**
 * All changes of config entries go through this file: the user fills in a form, sees a preview from the agent's `whatif` endpoint, and
 * confirms. The write is a check-and-set, so it fails if the entry has changed since it was read.
 */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import type { Entry, OutcomeJson, WhatIfAnswer, WrittenResource } from '../../wire/views/ui-views.ts'
import { fillPath } from '../../wire/api/path.ts'
import { Refusal } from '../../wire/views/field-names.ts'
import { guardRecord } from './conflict.ts'
import { withRemovals } from './removals.ts'
import { entryText } from '../entries.ts'
import { api, conflict, readEntry, withCas } from '../live/api.ts'
import { finish, Form, FormError, unchanged, type Action } from '../parts/dialog.tsx'
import { DiffLines, diffOf } from '../parts/diff-lines.tsx'
import { Icon } from '../parts/icon.tsx'
import { Name, Notice, Status } from '../parts/status.tsx'
import { counted, number, parseName } from '../text.ts'
import { DetachedProxies } from './detached-proxies.tsx'

/** `before` is null for a new entry, and `after` is null for a deleted one. */
export interface Change<Kind extends Entry = Entry> {
  before: Kind | null
  after: Kind | null
}

interface Previewed {
  changes: Change[]
  answer: WhatIfAnswer
  /** Makes the changes. Default: a write of the entries. */
  commit?: () => Promise<void>
  /** The text of the button that makes the changes. */
  verb?: string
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

/** Set `Lifts` if the operation `import` will store the changes, because that also lifts the revocations of those calls. */
export async function preview(
  changes: Change[],
  options: { Lifts?: Record<'Service' | 'Peer' | 'Caller', string>[] } = {},
): Promise<Previewed> {
  // Reject a new name with unprintable characters. The agent refuses them in a URL path, so the entry could not be deleted later.
  const unprintable = changes.find(({ before, after }) => !before && /[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/u.test(after?.Name ?? ''))
  if (unprintable) throw new Error(`The name of ${titleOf(unprintable)} has an invisible character. Type it again.`)
  const Write = changes.flatMap(({ before, after }) => (after ? { ...asWritten(before, after) } : []))
  const Delete = changes.flatMap(({ before, after }) => (before && !after ? { Kind: before.Kind, Name: before.Name } : []))
  return { changes, answer: await api('POST', '/v1/isthmus/whatif', { Write, Delete, ...options }) }
}

/** Returns the `guardRecord` of an entry that a form has opened. */
export const useGuardedEntry = <Kind extends Entry>(kind: string, name: string, opened: Kind | null) =>
  useState(() => guardRecord(`${kind} ${name}`, opened, () => readEntry<Kind>(kind, name)))[0]

/** Deletes one entry, or writes several in one transaction. */
export async function store(changes: readonly Change[]): Promise<void> {
  const [{ before, after }] = changes as [Change]
  if (!after) {
    if ((await api('DELETE', withCas(pathOf(before!), before!.ModifyIndex!))) !== true) throw conflict(titleOf(changes[0]!))
    return
  }
  const Entries = changes.map(each => ({ ...asWritten(each.before, each.after!), ModifyIndex: each.before?.ModifyIndex ?? 0 }))
  await api('PUT', '/v1/isthmus/config', { Entries, Cas: true })
}

async function save(changes: Change[]): Promise<void> {
  if (changes.every(({ before, after }) => entryText(before) === entryText(after))) return finish(unchanged)
  await store(changes)
  finish(`${changes[0]!.after ? 'Saved' : 'Deleted'} ${changes.map(titleOf).join(', ')}`)
}

export function ChangeForm({
  title,
  plan,
  remove,
  needs,
  children,
}: {
  title: string
  plan: Plan
  remove?: Plan | undefined
  needs: WrittenResource | undefined
  children: ComponentChildren
}) {
  const [previewed, setPreviewed] = useState<Previewed>()
  if (previewed) return <Review {...previewed} back={{ text: 'Back', run: () => setPreviewed(undefined) }} />
  const show = (make: Plan, verb: string) => async (): Promise<void> => {
    const changes = await make()
    if (changes.some(({ before, after }) => !before && !after)) throw new Error('This is deleted already.')
    const commit = () =>
      save(changes).catch(async (error: unknown) => {
        if (!(error instanceof Refusal && error.reason === 'changed')) throw error
        // The first time, `make` throws the other change. The next time, it applies the form on top of that change.
        await show(make, verb)().catch((thrown: unknown) =>
          Promise.reject(thrown instanceof FormError ? fromReview(thrown, make, verb) : thrown),
        )
        throw new Error(`This was changed in the meantime, and nothing was saved. Check the new preview, and select ${verb} again.`)
      })
    setPreviewed({ ...(await preview(changes)), verb, commit })
  }
  /** A remedy makes the preview outdated, so it leads to a new one, or back to the form. */
  const fromReview = ({ message, lines, remedies }: FormError, make: Plan, verb: string) =>
    new FormError(
      message,
      lines,
      remedies.map(({ text, run, resubmits }) => ({
        text,
        run: () => Promise.resolve(run()).then(resubmits ? show(make, verb) : () => setPreviewed(undefined)),
      })),
    )
  return (
    <Form
      title={title}
      needs={needs}
      submit={{ text: 'Preview', run: show(plan, 'Save') }}
      other={remove && { text: 'Delete', run: show(remove, 'Delete'), isDangerous: true }}
    >
      {children}
    </Form>
  )
}

export function Review({ changes, answer, commit, verb = 'Save', back }: Previewed & { back: Action }) {
  const { Changed, ChangedCount, Breaks, Tried, IsIncomplete, Notes } = answer
  return (
    <Form title="What would change" submit={{ text: verb, run: commit ?? (() => save(changes)) }} other={back}>
      <Notice tone={Breaks || IsIncomplete ? 'warn' : 'info'}>
        <strong>
          {number(ChangedCount)} of {counted(Tried, 'tested call')}
        </strong>{' '}
        would get another verdict, target, weight or failover.
        {Breaks && ' Some that may currently succeed would fail.'}
        {IsIncomplete && ' The test is incomplete, so other calls may change too.'}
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
              {Before.Routing !== After.Routing && <DiffLines lines={[`- ${routingOf(Before)}`, `+ ${routingOf(After)}`]} />}
              <p class="hint">{After.Text}</p>
            </li>
          ))}
          {ChangedCount > Changed.length && <li class="muted">and {number(ChangedCount - Changed.length)} more</li>}
        </ul>
      )}
      {changes.map(change => (
        <DiffLines lines={diffOf(entryText(change.before), entryText(change.after))}>
          {change.before ? (change.after ? 'Change' : 'Delete') : 'Create'} <strong>{titleOf(change)}</strong>
        </DiffLines>
      ))}
    </Form>
  )
}

const routingOf = ({ Routing }: OutcomeJson) => Routing ?? 'no split and no failover'

export async function toHttp(service: string): Promise<Change<Entry & { Protocol?: string }>> {
  const before = await readEntry('service-defaults', service)
  return { before, after: { Kind: 'service-defaults', Name: service, ...before, Protocol: 'http' } }
}
