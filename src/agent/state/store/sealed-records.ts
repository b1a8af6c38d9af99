/**
 * Seals (encrypts) and opens the secrets in records. A sealed value is stored as `{"sealed":"..."}`, in place of a whole record or of one
 * field, so that the rest of the record can be read without the key.
 */
import { tryParseJson } from '../../../lib/text/try-parse-json.ts'
import { keyIdOf, type Seal } from './seal.ts'

/** Returns the secret parts of the record at a key: all of it, the fields at these paths, or none. */
export type SecretsOf = (key: string) => 'all' | readonly string[] | undefined

const mark = Buffer.from('{"sealed":"')

type Json = Record<string, unknown>

export function sealRecord(seal: Seal, key: string, value: Uint8Array, secrets: 'all' | readonly string[]): Uint8Array {
  if (secrets === 'all') return Buffer.from(JSON.stringify({ sealed: seal.seal(value, key) }))
  const bytes = bytesOf(value)
  if (!mayHave(bytes, secrets)) return value
  const record = JSON.parse(bytes.toString()) as Json
  let changed = false
  for (const path of secrets) {
    const holder = holderOf(record, path)
    const member = holder?.[lastOf(path)]
    if (!holder || isEmpty(member)) continue
    holder[lastOf(path)] = { sealed: seal.seal(Buffer.from(JSON.stringify(member)), `${key}#${path}`) }
    changed = true
  }
  return changed ? Buffer.from(JSON.stringify(record)) : value
}

export interface OpenedRecord {
  /** The decrypted record, without the fields that cannot be decrypted. Undefined if the whole record is sealed and cannot be decrypted. */
  value: Uint8Array | undefined
  /** The key id of each value that could not be decrypted; an empty string if the value is too damaged to name its key. */
  closed: string[]
}

export function openRecord(seal: Seal, key: string, value: Uint8Array, secrets: 'all' | readonly string[]): OpenedRecord {
  const bytes = bytesOf(value)
  if (secrets === 'all') {
    const text = bytes.subarray(0, mark.length).equals(mark) ? sealedText(tryParseJson(bytes)) : undefined
    if (text === undefined) return { value, closed: [] }
    const opened = seal.open(text, key)
    return { value: opened, closed: opened ? [] : [keyIdOf(text) ?? ''] }
  }
  if (!bytes.includes(mark)) return { value, closed: [] }
  const record = JSON.parse(bytes.toString()) as Json
  const closed: string[] = []
  for (const path of secrets) {
    const holder = holderOf(record, path)
    const text = sealedText(holder?.[lastOf(path)])
    if (!holder || text === undefined) continue
    const opened = seal.open(text, `${key}#${path}`)
    if (opened) holder[lastOf(path)] = JSON.parse(opened.toString())
    else {
      delete holder[lastOf(path)]
      closed.push(keyIdOf(text) ?? '')
    }
  }
  return { value: Buffer.from(JSON.stringify(record)), closed }
}

/** Ids of the keys that have sealed something in the record. */
export function keyIdsOf(value: Uint8Array, secrets: 'all' | readonly string[]): string[] {
  const bytes = bytesOf(value)
  if (!bytes.includes(mark)) return []
  const record = tryParseJson(bytes) as Json
  const sealed = secrets === 'all' ? [record] : secrets.map(path => holderOf(record, path)?.[lastOf(path)])
  return sealed.flatMap(each => keyIdOf(sealedText(each) ?? '') ?? [])
}

/** True if the record has a secret that is not sealed. */
export function hasPlainSecret(value: Uint8Array, secrets: 'all' | readonly string[]): boolean {
  const bytes = bytesOf(value)
  if (secrets === 'all') return !bytes.subarray(0, mark.length).equals(mark)
  if (!mayHave(bytes, secrets)) return false
  const record = JSON.parse(bytes.toString()) as Json
  return secrets.some(path => {
    const member = holderOf(record, path)?.[lastOf(path)]
    return !isEmpty(member) && sealedText(member) === undefined
  })
}

/** A cheap test for the names of secret fields, which avoids parsing most records. */
function mayHave(record: Buffer, secrets: readonly string[]): boolean {
  return secrets.some(path => record.includes(`"${lastOf(path)}":`))
}

function bytesOf(value: Uint8Array): Buffer {
  return Buffer.from(value.buffer, value.byteOffset, value.byteLength)
}

function sealedText(value: unknown): string | undefined {
  const { sealed, ...rest } = (typeof value === 'object' && value !== null ? value : {}) as Json
  return typeof sealed === 'string' && Object.keys(rest).length === 0 ? sealed : undefined
}

function lastOf(path: string): string {
  return path.slice(path.lastIndexOf('.') + 1)
}

/** Returns the object that contains the last field of a dotted path. */
function holderOf(record: Json, path: string): Json | undefined {
  let holder: unknown = record
  for (const name of path.split('.').slice(0, -1)) holder = (holder as Json | null | undefined)?.[name]
  return typeof holder === 'object' && holder !== null ? (holder as Json) : undefined
}

function isEmpty(member: unknown): boolean {
  if (member === undefined || member === null || member === '') return true
  return typeof member === 'object' && Object.keys(member).length === 0
}
