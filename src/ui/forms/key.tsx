/** Writes and deletes a key of the key-value store, by check-and-set. A write preserves the key's flags and lock. */
import { useState } from 'preact/hooks'
import type { KeyView } from '../../wire/views/ui-views.ts'
import { fillPath } from '../../wire/api/path.ts'
import { api, conflict, withCas } from '../live/api.ts'
import { confirmDelete, finish, Form, openDialog } from '../parts/dialog.tsx'
import { Field } from '../parts/fields.tsx'
import { go } from '../route.ts'
import { messageOf } from '../text.ts'
import { withQuery } from '../live/views.ts'

/** Returns the key's value as text, or undefined if it is not valid UTF-8. */
export function textOf({ base64 }: KeyView): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(atob(base64), char => char.charCodeAt(0)))
  } catch {
    return undefined
  }
}

/** Writes `text`, or deletes the key if `text` is undefined. Returns false if the key has changed since `before` was read. */
async function write(key: string, before: KeyView | undefined, text?: string): Promise<boolean> {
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
    if (messageOf(error).includes('index is stale')) return false
    throw error
  }
}

export const editKey = (name: string, before?: KeyView) => openDialog(<KeyForm name={name} before={before} />)

export function deleteKey(name: string, before: KeyView): void {
  confirmDelete(`the key ${name}`, 'Its value cannot be restored.', async () => {
    if (!(await write(name, before))) throw conflict('The key')
    go('kv', { prefix: name.slice(0, name.lastIndexOf('/') + 1) })
  })
}

function KeyForm({ name, before }: { name: string; before: KeyView | undefined }) {
  const stored = (before && textOf(before)) ?? ''
  const [key, setKey] = useState(name)
  const [text, setText] = useState(stored)
  const run = async () => {
    // A text area turns CR LF into LF, so restore the line endings if the stored value used only CR LF.
    const hasCrLf = stored.includes('\r\n') && !/(?<!\r)\n/.test(stored)
    const isDone = await write(key, before, hasCrLf ? text.replaceAll(/\r?\n/g, '\r\n') : text)
    if (!isDone) throw before ? conflict('The key') : new Error('This key already exists. Open it to change its value.')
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
