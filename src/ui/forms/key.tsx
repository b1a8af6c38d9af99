/** Writes and deletes a key of the key-value store, by check-and-set. A write preserves the key's flags and lock. */
import { useState } from 'preact/hooks'
import { Refusal } from '../../wire/views/field-names.ts'
import type { KeyView } from '../../wire/views/ui-views.ts'
import { fillPath } from '../../wire/api/path.ts'
import { api, conflict, readView, withCas } from '../live/api.ts'
import { confirmRemoval, finish, Form, openDialog, unchanged } from '../parts/dialog.tsx'
import { Field } from '../parts/fields.tsx'
import { go } from '../route.ts'
import { withQuery } from '../live/views.ts'
import { guardRecord, useEdits } from './conflict.ts'

/** Returns the key's value as text, or undefined if it is not valid UTF-8. */
export function textOf({ base64 }: KeyView): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(atob(base64), char => char.charCodeAt(0)))
  } catch {
    return undefined
  }
}

/** Writes `text`, or deletes the key if `text` is undefined. Returns false if the key has changed since `before` was read. */
async function write(key: string, before: KeyView | null, text?: string): Promise<boolean> {
  const { modifyIndex = 0, flags = '0' } = before ?? {}
  const fitsInPath = !/[^\p{L}\p{M}\p{N}\p{P}\p{S} ]|(?:^|\/)\.{1,2}(?:\/|$)|^\/|\/\//u.test(key)
  if (fitsInPath) {
    const path = fillPath('/v1/kv/*', key.split('/').map(encodeURIComponent).join('/'))
    return text === undefined
      ? api('DELETE', withCas(path, modifyIndex))
      : api('PUT', withQuery(path, { cas: String(modifyIndex), flags }), text)
  }
  // This key cannot be put into a URL path, so use a transaction, which accepts any key but only smaller values.
  const Value = btoa(Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join(''))
  const change = text === undefined ? { Verb: 'delete-cas' } : { Verb: 'cas', Value }
  try {
    // The flags are inserted into the JSON as text, because a JavaScript number would round a uint64.
    await api('PUT', '/v1/txn', JSON.stringify([{ KV: { Flags: 0, ...change, Key: key, Index: modifyIndex } }]).replace('0', flags))
    return true
  } catch (error) {
    if (error instanceof Refusal && error.status === 409) return false
    throw error
  }
}

export const editKey = (name: string, before?: KeyView) => openDialog(<KeyForm name={name} before={before} />)

const guardKey = (name: string, opened: KeyView) =>
  guardRecord<KeyView | null>(
    'The key',
    opened,
    () => readView('key', { name }),
    key => (key ? (textOf(key) ?? key.base64) : ''),
  )

/** A text area turns every line ending into LF. This gives each line its stored ending back, and new lines the last stored one. */
function withEndingsOf(stored: string, text: string): string {
  const lines = [...stored.matchAll(/([^\r\n]*)(\r\n?|\n)/gy)]
  const unused = Map.groupBy(lines.toReversed(), ([, line]) => line)
  return text.replaceAll(/([^\r\n]*)(?:\r\n?|\n)/gy, (_, line: string) => line + ((unused.get(line)?.pop() ?? lines.at(-1))?.[2] ?? '\n'))
}

export function deleteKey(name: string, opened: KeyView): void {
  const readStored = guardKey(name, opened)
  confirmRemoval('Delete', `the key ${name}`, 'Its value cannot be restored.', async () => {
    const stored = await readStored()
    if (stored && !(await write(name, stored))) throw conflict('The key')
    go('kv', { prefix: name.slice(0, name.lastIndexOf('/') + 1) })
  })
}

function KeyForm({ name, before }: { name: string; before: KeyView | undefined }) {
  const [stored, setStored] = useState((before && textOf(before)) ?? '')
  const [key, setKey] = useState(name)
  const [text, setText] = useState(stored)
  const [readStored] = useState(() => before && guardKey(name, before))
  const fieldsOf = (view: KeyView | null | undefined) => (view ? { Value: textOf(view) ?? view.base64 } : null)
  const withEdits = useEdits(fieldsOf(before), ({ Value }) => {
    setStored(Value)
    setText(Value)
  })
  const run = async () => {
    const edit = (view: KeyView | null) => withEdits(fieldsOf(view), { Value: withEndingsOf(stored, text) }).Value
    const present = (await readStored?.(edit)) ?? null
    if (present && edit(present) === fieldsOf(present)!.Value) return finish(unchanged)
    const isDone = await write(key, present, edit(present))
    if (!isDone)
      throw before ? conflict('The key') : new Error('This key already exists. Choose another name, or open that key to change its value.')
    finish(`Saved ${key}`)
    go('key', { name: key })
  }
  return (
    <Form title={before ? 'Edit key' : 'New key'} submit={{ text: 'Save', run }}>
      <Field label="Key" required disabled={!!before} hint="Slashes make folders." value={key} onChange={setKey} />
      <Field label="Value" rows={14} value={text} onChange={setText} />
    </Form>
  )
}
