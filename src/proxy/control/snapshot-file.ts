/** Encodes and writes a proxy's cached snapshot. */
import { renameSync } from 'node:fs'
import { open, rm } from 'node:fs/promises'
import { crc32 } from 'node:zlib'
import { checksumLine } from '../../lib/text/checked-json.ts'
import type { Resource } from '../../mesh/snapshot/snapshot.ts'

/** The JSON of each resource, after a comma. Only changed resources are encoded again. */
const encoded = new WeakMap<Resource, Uint8Array>()
const encoder = new TextEncoder()
const resourcesPerChunk = 128

/** Yields a JSON object with the members of `head` and the list `resources`. */
export function* snapshotChunks(head: object, resources: ReadonlyMap<string, Resource>): Generator<Buffer> {
  const parts: Uint8Array[] = [Buffer.from(`${JSON.stringify(head).slice(0, -1)},"resources":[`)]
  let count = 0
  for (const resource of resources.values()) {
    let bytes = encoded.get(resource)
    if (!bytes) encoded.set(resource, (bytes = encoder.encode(`,${JSON.stringify(resource)}`)))
    parts.push(count === 0 ? bytes.subarray(1) : bytes)
    if (++count % resourcesPerChunk === 0) yield Buffer.concat(parts.splice(0))
  }
  yield Buffer.concat([...parts, Buffer.from(']}')])
}

/**
 * Replaces a file with the chunks and their checksum, while requests go on. The file stays as it is unless `isCurrent` still returns true
 * at the end. Calls for one file must not overlap.
 */
export async function replaceInBackground(path: string, chunks: Iterable<Buffer>, isCurrent: () => boolean): Promise<void> {
  const temporary = `${path}.${process.pid}.later`
  // A killed process with the same pid may have left this file behind.
  await rm(temporary, { force: true })
  try {
    const file = await open(temporary, 'wx', 0o600)
    try {
      let checksum = 0
      for (const chunk of chunks) {
        checksum = crc32(chunk, checksum)
        await file.writeFile(chunk)
      }
      await file.writeFile(checksumLine(checksum))
    } finally {
      await file.close()
    }
    // The rename is synchronous, so that it cannot overtake a later write that has revoked access.
    if (isCurrent()) renameSync(temporary, path)
  } finally {
    await rm(temporary, { force: true })
  }
}
