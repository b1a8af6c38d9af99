/**
 * The snapshot archive: a gzip'd tar of meta.json, state.bin and SHA256SUMS, which Consul's CLI verifies after saving one. It is written
 * and read as a stream of any size. Callers must not use its contents before the checksums are verified.
 */
import { createHash } from 'node:crypto'
import { Readable } from 'node:stream'
import { createGunzip, createGzip } from 'node:zlib'
import { MeshError } from '../../../lib/errors.ts'
import { padding, refuse, tarEnd, tarHeader, TarReader, type FileSink } from './tar.ts'

const limits = { metaBytes: 1024 * 1024, sumsBytes: 64 * 1024 } as const
const sums = 'SHA256SUMS'

export interface ArchiveContents {
  meta: Buffer
  /** The pieces of the state, and their total length. */
  state: Iterable<Buffer>
  stateBytes: number
}

/** Returns the archive as a stream, which is compressed as it is read. */
export function pack(contents: ArchiveContents, atMs: number): Readable {
  const tar = Readable.from(pieces(contents, atMs), { objectMode: false, highWaterMark: 256 * 1024 })
  const packed = createGzip()
  tar.on('error', error => packed.destroy(error))
  packed.on('close', () => tar.destroy())
  return tar.pipe(packed)
}

function* pieces({ meta, state, stateBytes }: ArchiveContents, atMs: number): Generator<Buffer> {
  yield Buffer.concat([tarHeader('meta.json', meta.length, atMs), meta, padding(meta.length), tarHeader('state.bin', stateBytes, atMs)])
  const sum = createHash('sha256')
  for (const piece of state) {
    sum.update(piece)
    yield piece
  }
  const lines = Buffer.from(`${createHash('sha256').update(meta).digest('hex')}  meta.json\n${sum.digest('hex')}  state.bin\n`)
  yield Buffer.concat([padding(stateBytes), tarHeader(sums, lines.length, atMs), lines, padding(lines.length), tarEnd])
}

/**
 * Reads an archive, passes its state to `onState` in chunks, and returns its meta.json after verifying all checksums. A few bytes can
 * unpack to any size, so an agent must set `maxUnpackedBytes`.
 */
export async function unpack(
  packed: AsyncIterable<Buffer> | Iterable<Buffer>,
  onState: FileSink,
  maxUnpackedBytes = Infinity,
): Promise<Buffer> {
  const files = new Map<string, { sum: ReturnType<typeof createHash>; kept: Buffer[] }>()
  const reader = new TarReader((name, size) => {
    const file = { sum: createHash('sha256'), kept: [] as Buffer[] }
    files.set(name, file)
    const limit = name === sums ? limits.sumsBytes : name === 'meta.json' ? limits.metaBytes : undefined
    if (limit !== undefined && size > limit) throw refuse(`${name} is longer than ${limit} bytes`)
    return chunk => {
      file.sum.update(chunk)
      if (limit !== undefined) file.kept.push(Buffer.from(chunk))
      else if (name === 'state.bin') onState(chunk)
    }
  })
  let bytes = 0
  for await (const chunk of unzipped(packed)) {
    bytes += chunk.length
    if (bytes > maxUnpackedBytes) {
      throw new MeshError(
        'too-large',
        `the snapshot unpacks to more than ${maxUnpackedBytes} bytes; if it is yours, raise limits.snapshot_max_unpacked_size of the agent`,
      )
    }
    reader.push(chunk)
  }
  reader.end()
  const [meta, state, list] = [files.get('meta.json'), files.get('state.bin'), files.get(sums)]
  if (!meta || !state || !list) throw refuse('the archive must hold meta.json, state.bin and SHA256SUMS')
  const lines = Buffer.concat(list.kept).toString('latin1').split('\n')
  for (const [name, { sum }] of [['meta.json', meta] as const, ['state.bin', state] as const]) {
    if (!lines.includes(`${sum.digest('hex')}  ${name}`)) {
      throw refuse(`failed checking integrity of snapshot: hash check failed for "${name}"`)
    }
  }
  return Buffer.concat(meta.kept)
}

/** Decompresses an archive. Throws with Consul's error text if the input is not gzip. */
async function* unzipped(packed: AsyncIterable<Buffer> | Iterable<Buffer>): AsyncGenerator<Buffer> {
  const failed = (why: string) => new MeshError('invalid', `failed to decompress snapshot: ${why}`)
  let failure: unknown
  const unzip = createGunzip()
  const source = Readable.from(checkedHead(packed, failed), { objectMode: false })
  source.on('error', error => {
    failure = error
    unzip.destroy(error)
  })
  try {
    for await (const chunk of source.pipe(unzip) as AsyncIterable<Buffer>) yield chunk
  } catch (error) {
    if (failure !== undefined) throw failure
    const { code = '' } = error as NodeJS.ErrnoException
    if (!code.startsWith('Z_')) throw error
    throw failed(code === 'Z_BUF_ERROR' ? 'unexpected EOF' : 'gzip: invalid data')
  } finally {
    source.destroy()
  }
}

/** Checks the gzip header only once ten bytes have arrived, as Go does. */
async function* checkedHead(packed: AsyncIterable<Buffer> | Iterable<Buffer>, failed: (why: string) => MeshError): AsyncGenerator<Buffer> {
  const headBytes = 10
  let head: Buffer | undefined = Buffer.alloc(0)
  for await (const chunk of packed) {
    if (head === undefined) {
      yield chunk
      continue
    }
    head = Buffer.concat([head, chunk])
    if (head.length < headBytes) continue
    if (head[0] !== 0x1f || head[1] !== 0x8b) throw failed('gzip: invalid header')
    yield head
    head = undefined
  }
  if (head !== undefined) throw failed('unexpected EOF')
}
