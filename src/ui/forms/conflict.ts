/**
 * Handles changes that others make while a form is open. The form stops once to show such a change, and keeps what the user has typed. The
 * next attempt starts from the changed record. If both have changed one field, the user must choose between the two values.
 */
import { useRef } from 'preact/hooks'
import { FormError } from '../parts/dialog.tsx'
import { diffOf } from '../parts/diff-lines.tsx'

const asJson = (record: unknown) =>
  record ? JSON.stringify({ ...record, CreateIndex: undefined, ModifyIndex: undefined, Hash: undefined }, undefined, 2) : ''

/**
 * Returns a function that reads the record, and throws if its text is not the one that the user has last seen. The caller must write
 * with the index of the returned record. A record that does not exist is null or undefined. The function's argument gets
 * the record first, so that it can throw a more specific conflict.
 */
export function guardRecord<Stored>(
  what: string,
  opened: Stored,
  read: () => Promise<Stored>,
  textOf: (record: Stored) => string = asJson,
): (inspect?: (present: Stored) => unknown) => Promise<Stored> {
  let seen = opened
  return async inspect => {
    const [former, present] = [seen, await read()]
    seen = present
    inspect?.(present)
    if (!former === !present && textOf(former) === textOf(present)) return present
    const event = former ? (present ? 'changed' : 'deleted') : 'created'
    const text = `${what} was ${event} in the meantime, and nothing was saved. Check that change, and try again to make yours on top of it.`
    throw new FormError(text, diffOf(textOf(former), textOf(present)))
  }
}

export const isEqual = (a: unknown, b: unknown) => JSON.stringify(a) === JSON.stringify(b)

/** The fields that the agent sets at every write. */
const automatic = new Set<unknown>(['CreateIndex', 'ModifyIndex', 'Hash'])

/**
 * Returns a function that applies the user's edits to the present record, so that the other fields keep concurrent changes. It throws if
 * both have changed one field. A list or a text is never merged, because the order of its items may decide what is allowed. `load` must
 * show the given fields in the form.
 */
export function useEdits<Fields extends object>(opened: Fields | null | undefined, load: (fields: Fields) => void) {
  const base = useRef<Partial<Fields>>(opened ?? {})
  return (present: Fields | null, typed: Fields): Fields => {
    if (!present) return typed
    const differs = (a: Partial<Fields>, b: Partial<Fields>, name: keyof Fields) => !isEqual(a[name], b[name])
    const pick = (from: Partial<Fields>, names: (keyof Fields)[]) => Object.fromEntries(names.map(name => [name, from[name]]))
    const former = base.current
    const edited = (Object.keys({ ...former, ...typed }) as (keyof Fields)[]).filter(name => differs(former, typed, name))
    const both = edited.filter(name => !automatic.has(name) && differs(former, present, name) && differs(present, typed, name))
    if (both.length === 0) return { ...present, ...pick(typed, edited) }
    const theirs = pick(present, both)
    const accept = () => void (base.current = { ...former, ...theirs })
    const loadTheirs = () => {
      accept()
      load({ ...typed, ...theirs })
    }
    throw new FormError(
      `${both.join(' and ')} ${both.length > 1 ? 'were' : 'was'} also changed in the meantime, and nothing was saved. Load their version and edit it, or replace it with yours.`,
      diffOf(fieldsText(pick(former, both)), fieldsText(theirs)),
      [
        { text: 'Load theirs', run: loadTheirs },
        { text: 'Replace theirs', run: accept, resubmits: true },
      ],
    )
  }
}

function fieldsText(fields: object): string {
  const textOf = (value: unknown) => (typeof value === 'string' ? value : (JSON.stringify(value, undefined, 2) ?? ''))
  return Object.entries(fields)
    .map(([name, value]) => `${name}:\n${textOf(value)}`)
    .join('\n')
}
