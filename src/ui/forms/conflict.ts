/**
 * Handles changes that others make while a form is open. The form stops once to show such a change, and keeps what the user has typed. The
 * next attempt starts from the changed record.
 */
import { FormError } from '../parts/dialog.tsx'
import { diffOf } from '../parts/diff-lines.tsx'

const asJson = (record: unknown) =>
  record ? JSON.stringify({ ...record, CreateIndex: undefined, ModifyIndex: undefined, Hash: undefined }, undefined, 2) : ''

/**
 * Returns a function that reads the record, and throws if its text is not the one that the user has last seen. The caller must write
 * with the index of the returned record. A record that does not exist is null or undefined.
 */
export function guardRecord<Stored>(
  what: string,
  opened: Stored,
  read: () => Promise<Stored>,
  textOf: (record: Stored) => string = asJson,
): () => Promise<Stored> {
  let seen = opened
  return async () => {
    const [former, present] = [seen, await read()]
    seen = present
    if (!former === !present && textOf(former) === textOf(present)) return present
    const event = former ? (present ? 'changed' : 'deleted') : 'created'
    const text = `${what} was ${event} in the meantime, and nothing was saved. Check that change, and try again to make yours on top of it.`
    throw new FormError(text, diffOf(textOf(former), textOf(present)))
  }
}

/** Applies only the fields that the user has edited, so that the other fields keep concurrent changes. */
export function withEdits<Fields extends object>(present: Fields | null, opened: Fields | null | undefined, typed: Fields): Fields {
  if (!present) return typed
  const names = Object.keys({ ...opened, ...typed }) as (keyof Fields)[]
  const edited = names.filter(name => JSON.stringify(opened?.[name]) !== JSON.stringify(typed[name]))
  return { ...present, ...Object.fromEntries(edited.map(name => [name, typed[name]])) }
}
