/** The state in an archive: a line that names the format, then a line for each entry of the store, with its value in base64. */
import { MeshError } from '../../../lib/errors.ts'
import { forEachInSlices } from '../../../lib/time/slices.ts'
import { storeLimits, type Entry } from '../store/store.ts'
import { keys } from '../catalog/keys.ts'

const format = 'isthmus-state'
const version = 1
const head = Buffer.from(`${JSON.stringify({ format, version })}\n`)
const pieceBytes = 256 * 1024

export interface Saved {
  key: string
  value: Buffer
}

type Stored = Pick<Entry, 'key' | 'value'>

export function refuseState(why: string): MeshError {
  return new MeshError('invalid', `failed to restore from snapshot: ${why}`)
}

function lineOf({ key, value }: Stored): string {
  const base64 = Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64')
  return `{"key":${JSON.stringify(key)},"value":"${base64}"}\n`
}

const frameBytes = lineOf({ key: '', value: new Uint8Array() }).length - '""'.length

/** Length of the state of these entries, without creating it. */
export async function stateLength(entries: readonly Stored[]): Promise<number> {
  let bytes = head.length
  await forEachInSlices(entries, entry => (bytes += lineBytes(entry)))
  return bytes
}

function lineBytes({ key, value }: Stored): number {
  return frameBytes + Buffer.byteLength(JSON.stringify(key)) + Math.ceil(value.byteLength / 3) * 4
}

/** The state in pieces that are large enough to compress well. */
export function* stateOf(entries: readonly Stored[]): Generator<Buffer> {
  let lines: string[] = []
  let bytes = 0
  yield head
  for (const entry of entries) {
    const line = lineOf(entry)
    lines.push(line)
    bytes += line.length
    if (bytes < pieceBytes) continue
    yield Buffer.from(lines.join(''))
    lines = []
    bytes = 0
  }
  yield Buffer.from(lines.join(''))
}

/** Reads the lines of a state as they arrive. The whole text may be larger than the process can hold. */
export class StateReader {
  readonly #saved: Saved[] = []
  readonly #seen = new Set<string>()
  #line: Buffer[] = []
  #lineBytes = 0
  #begun = false
  #failure: unknown

  /** Parses a chunk. A malformed line is reported only by `end`, because for a damaged archive the checksum error is more useful. */
  push(chunk: Buffer): void {
    if (this.#failure !== undefined) return
    try {
      this.#read(chunk)
    } catch (error) {
      this.#failure = error
    }
  }

  #read(chunk: Buffer): void {
    for (let at = 0; at < chunk.length;) {
      const end = chunk.indexOf(0x0a, at)
      const part = chunk.subarray(at, end < 0 ? chunk.length : end)
      this.#lineBytes += part.length
      // Limit a line to the longest entry that the store accepts, in base64 and quoted.
      if (this.#lineBytes <= 2 * storeLimits.maxTxnBytes) this.#line.push(end < 0 ? Buffer.from(part) : part)
      if (end < 0) return
      this.#take(this.#lineBytes > 2 * storeLimits.maxTxnBytes ? undefined : objectOf(Buffer.concat(this.#line)))
      this.#line = []
      this.#lineBytes = 0
      at = end + 1
    }
  }

  end(): Saved[] {
    if (this.#failure !== undefined) throw this.#failure
    if (this.#lineBytes > 0) throw refuseState('state.bin is truncated')
    if (!this.#begun) throw refuseState('state.bin is empty')
    return this.#saved
  }

  #take(line: Record<string, unknown> | undefined): void {
    if (this.#begun) return void this.#saved.push(entryOf(line, this.#seen))
    if (!line) throw refuseState('state.bin is not one of isthmus; a snapshot of a Consul cluster cannot be restored here')
    if (line['format'] !== format || line['version'] !== version) throw refuseState(`state.bin is not ${format} ${version}`)
    this.#begun = true
  }
}

function entryOf(line: Record<string, unknown> | undefined, seen: Set<string>): Saved {
  const { key, value: text } = line ?? {}
  const malformed = () => refuseState('an entry of state.bin is malformed')
  if (typeof key !== 'string' || key === '' || typeof text !== 'string' || seen.has(key)) throw malformed()
  seen.add(key)
  const value = Buffer.from(text, 'base64')
  if (Buffer.byteLength(key) > storeLimits.maxKeyBytes || value.length > storeLimits.maxTxnBytes - storeLimits.maxKeyBytes)
    throw malformed()
  // Every value is a JSON object, except the decrypted keys of the CA and the generation, which is a number.
  if (!key.startsWith(keys.caKey('')) && key !== keys.generation() && !objectOf(value)) throw malformed()
  return { key, value }
}

function objectOf(text: Buffer): Record<string, unknown> | undefined {
  try {
    const value: unknown = JSON.parse(text.toString('utf8'))
    return typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : undefined
  } catch {
    return undefined
  }
}
