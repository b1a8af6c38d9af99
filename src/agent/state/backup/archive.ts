/**
 * The snapshot archive: a gzip'd tar of meta.json, state.bin and SHA256SUMS, which Consul's CLI verifies after saving one. It is written
 * and read as a stream of any size. Callers must not use its contents before the checksums are verified.
 */
import { createHash, hash } from 'node:crypto'
import { Readable, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { createGunzip, createGzip } from 'node:zlib'
import * as tar from 'tar-stream'
import { MeshError, messageOf } from '../../../lib/errors.ts'

const gzipHeaderBytes = 10
const sums = 'SHA256SUMS'
/** The size limits of the files that are read into memory. */
const maxBytes = new Map([
  ['meta.json', 1024 * 1024],
  [sums, 64 * 1024],
])

type Chunks = AsyncIterable<Buffer> | Iterable<Buffer>

export interface ArchiveContents {
  meta: Buffer
  /** The pieces of the state, and their total length. */
  state: Iterable<Buffer>
  stateBytes: number
}

export function refuse(why: string): MeshError {
  return new MeshError('invalid', `failed to read snapshot file: ${why}`)
}

/** Returns the archive as a stream, which is compressed as it is read. */
export function pack({ meta, state, stateBytes }: ArchiveContents, atMs: number): Readable {
  const [archive, packed] = [tar.pack(), createGzip()]
  const file = { mode: 0o600, mtime: new Date(atMs) }
  const write = async () => {
    const sum = createHash('sha256')
    const summed = function* () {
      for (const piece of state) {
        sum.update(piece)
        yield piece
      }
    }
    archive.entry({ ...file, name: 'meta.json' }, meta)
    await pipeline(summed, archive.entry({ ...file, name: 'state.bin', size: stateBytes }))
    archive.entry({ ...file, name: sums }, `${hash('sha256', meta)}  meta.json\n${sum.digest('hex')}  state.bin\n`)
    archive.finalize()
  }
  Promise.all([write(), pipeline(archive, packed)]).catch((error: Error) => packed.destroy(error))
  return packed
}

/**
 * Reads an archive, passes its state to `onState` in chunks, and returns its meta.json after verifying all checksums. A few bytes can
 * unpack to any size, so an agent must set `maxUnpackedBytes`.
 */
export async function unpack(packed: Chunks, onState: (chunk: Buffer) => void, maxUnpackedBytes = Infinity): Promise<Buffer> {
  const files = new Map<string, { sum: string; bytes: Buffer }>()
  for await (const { name, size, chunks } of filesOf(unzipped(packed, maxUnpackedBytes))) {
    const limit = maxBytes.get(name)
    if (files.has(name)) throw refuse(`${JSON.stringify(name)} is duplicated`)
    if (limit !== undefined && size > limit) throw refuse(`${name} is longer than ${limit} bytes`)
    const [sum, kept] = [createHash('sha256'), [] as Buffer[]]
    for await (const chunk of chunks) {
      sum.update(chunk)
      if (limit !== undefined) kept.push(chunk)
      else if (name === 'state.bin') onState(chunk)
    }
    files.set(name, { sum: sum.digest('hex'), bytes: Buffer.concat(kept) })
  }
  if (!['meta.json', 'state.bin', sums].every(name => files.has(name)))
    throw refuse('the archive must hold meta.json, state.bin and SHA256SUMS')
  const lines = files.get(sums)!.bytes.toString('latin1').split('\n')
  for (const name of ['meta.json', 'state.bin'])
    if (!lines.includes(`${files.get(name)!.sum}  ${name}`))
      throw refuse(`failed checking integrity of snapshot: hash check failed for "${name}"`)
  return files.get('meta.json')!.bytes
}

/** Yields the files of a tar. An error of `source` is thrown as it is, and one of the tar as a refusal. */
async function* filesOf(source: AsyncIterable<Buffer>) {
  const [input, archive] = [Readable.from(source), tar.extract()]
  const checked = async function* <Item>(items: AsyncIterable<Item>) {
    try {
      yield* items
    } catch (error) {
      throw input.errored ?? refuse(messageOf(error))
    }
  }
  input.on('error', error => archive.destroy(error)).pipe(archive as unknown as Writable)
  try {
    for await (const file of checked(archive)) yield { ...file.header, chunks: checked(file as AsyncIterable<Buffer>) }
  } finally {
    input.destroy()
  }
}

/** Decompresses an archive. Throws with Consul's error text if the input is not gzip. */
async function* unzipped(packed: Chunks, maxUnpackedBytes: number): AsyncGenerator<Buffer> {
  const unzip = createGunzip()
  let [packedBytes, bytes] = [0, 0]
  const counted = async function* () {
    for await (const chunk of packed) {
      packedBytes += chunk.length
      yield chunk
    }
  }
  pipeline(counted, unzip).catch(() => {})
  try {
    for await (const chunk of unzip as AsyncIterable<Buffer>) {
      if ((bytes += chunk.length) > maxUnpackedBytes)
        throw new MeshError(
          'too-large',
          `the snapshot unpacks to more than ${maxUnpackedBytes} bytes; if it is yours, raise limits.snapshot_max_unpacked_size of the agent`,
        )
      yield chunk
    }
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException
    if (!code.startsWith('Z_')) throw error
    const why =
      code === 'Z_BUF_ERROR' || packedBytes < gzipHeaderBytes ? 'unexpected EOF' : `gzip: invalid ${bytes === 0 ? 'header' : 'data'}`
    throw new MeshError('invalid', `failed to decompress snapshot: ${why}`)
  }
}
