/** Helpers for the kv commands: paths of keys, base64, and 64-bit flags, which JavaScript numbers would round. */
import { escaped } from '../../../../api-client/api-path.ts'
import type { AgentClient, Answer } from '../../../../api-client/client.ts'
import type { KvPair } from '../../../../wire/api/kv.ts'
import { type FilledPath, fillPath } from '../../../../wire/api/path.ts'

export interface KvView extends Omit<KvPair, 'Flags'> {
  /** A string if the value is too large for a JavaScript number. */
  Flags: number | string
}

/** Removes one leading slash from a key, as `consul` does: `/app` means `app`, and `//app` means `/app`. */
export function typedKey(text: string): string {
  return text.startsWith('/') ? text.slice(1) : text
}

/** The API path of a key. Agents normalize slashes and dots in paths, so these are escaped in keys that would change. */
export function keyPath(key: string): FilledPath<'/v1/kv/*'> {
  const changed = /^\/|\/\/|(?:^|\/)\.\.?(?:\/|$)/.test(key)
  return fillPath('/v1/kv/*', changed ? escaped(key) : key.split('/').map(escaped).join('/'))
}

/** Returns undefined for invalid base64. Line breaks are allowed, because the `base64` program writes them. */
export function fromBase64(text: string): Buffer | undefined {
  const plain = text.replace(/\s+/g, '')
  return plain.length % 4 === 0 && /^[A-Za-z0-9+/]*={0,2}$/.test(plain) ? Buffer.from(plain, 'base64') : undefined
}

/**
 * Puts quotes around long Flags values in a JSON response, so that they are parsed as strings without rounding. `"Flags":` inside a string
 * does not match, because its quotes are escaped.
 */
export function longFlags(body: Buffer): Buffer {
  return Buffer.from(body.toString().replace(/"Flags":(\s*)(\d{16,})/g, '"Flags":$1"$2"'))
}

/** Parses the response to a read of keys, which has the status 404 if there are none. */
export function pairsOf(client: AgentClient, { status, body }: Answer): KvView[] {
  return status === 404 ? [] : (client.parse(longFlags(body)) as KvView[])
}

/** Reverts `longFlags` in printed text. */
export function unquotedFlags(text: string): string {
  return text.replace(/"Flags":(\s*)"(\d{16,})"/g, '"Flags":$1$2')
}
