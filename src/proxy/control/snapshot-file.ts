/** The format of a proxy's cached snapshot: a JSON object that starts with its revision and ends with its resources. */
import { closeSync, openSync, readSync } from 'node:fs'
import { checksumLength, fillChecksum } from '../../lib/text/checked-json.ts'
import type { Resource } from '../../mesh/snapshot/snapshot.ts'

/** The JSON of each resource, after a comma. Only changed resources are encoded again. */
const encoded = new WeakMap<Resource, Uint8Array>()
const encoder = new TextEncoder()
/** The snapshot for a thousand peers has megabytes. A new buffer for each change would soon cause a full garbage collection. */
let output = Buffer.alloc(0)

/** Returns the file's content with its checksum. The next call overwrites it. */
export function encodeSnapshot(revision: number, head: object, resources: Iterable<Resource>): Buffer {
  const parts: Uint8Array[] = [Buffer.from(`${JSON.stringify({ revision, ...head }).slice(0, -1)},"resources":[`)]
  for (const resource of resources) {
    let bytes = encoded.get(resource)
    if (!bytes) encoded.set(resource, (bytes = encoder.encode(`,${JSON.stringify(resource)}`)))
    parts.push(parts.length === 1 ? bytes.subarray(1) : bytes)
  }
  parts.push(Buffer.from(']}'))
  const length = parts.reduce((sum, part) => sum + part.length, checksumLength)
  if (output.length < length) output = Buffer.allocUnsafeSlow(Math.ceil(length * 1.25))
  let offset = 0
  for (const part of parts) {
    output.set(part, offset)
    offset += part.length
  }
  return fillChecksum(output.subarray(0, length))
}

/** Reads only the revision of a file. Undefined if the file cannot be read. The revision may also follow the proxy's id. */
export function revisionOfFile(path: string): number | undefined {
  let file: number | undefined
  try {
    file = openSync(path, 'r')
    const head = Buffer.allocUnsafe(512)
    const found = /[{,]"revision":(\d+),/.exec(head.toString('latin1', 0, readSync(file, head)))
    return found ? Number(found[1]) : undefined
  } catch {
    return undefined
  } finally {
    if (file !== undefined) closeSync(file)
  }
}
