/**
 * The subset of the tar format that archives need: plain files, written and read as streams, so that a file need not fit into one buffer.
 */
import { MeshError } from '../../../lib/errors.ts'

const block = 512

/** The padding after a file of this size. */
export function padding(size: number): Buffer {
  return Buffer.alloc((block - (size % block)) % block)
}

/** The end of an archive. */
export const tarEnd = Buffer.alloc(2 * block)

/** The ustar header of a plain file. */
export function tarHeader(name: string, size: number, atMs: number): Buffer {
  const out = Buffer.alloc(block)
  const octal = (value: number, at: number, width: number) => out.write(`${value.toString(8).padStart(width - 1, '0')}\0`, at, 'latin1')
  out.write(name, 0, 'latin1')
  octal(0o600, 100, 8)
  octal(0, 108, 8)
  octal(0, 116, 8)
  octal(size, 124, 12)
  octal(Math.floor(atMs / 1000), 136, 12)
  out.write('        0', 148, 'latin1')
  out.write('ustar\x0000', 257, 'latin1')
  let checksum = 0
  for (const byte of out) checksum += byte
  out.write(`${checksum.toString(8).padStart(6, '0')}\0 `, 148, 'latin1')
  return out
}

/** Receives the contents of a file piece by piece. */
export type FileSink = (chunk: Buffer) => void

/** Reads an archive as it arrives. `open` returns the sink of each file, and may refuse the file. */
export class TarReader {
  readonly #open: (name: string, size: number) => FileSink
  readonly #seen = new Set<string>()
  #header = Buffer.alloc(0)
  #file: { name: string; left: number; sink: FileSink } | undefined
  #skip = 0
  #ended = false

  constructor(open: (name: string, size: number) => FileSink) {
    this.#open = open
  }

  push(chunk: Buffer): void {
    for (let rest = chunk; rest.length > 0 && !this.#ended;) rest = rest.subarray(this.#take(rest))
  }

  end(): void {
    if (this.#file) throw refuse(`${JSON.stringify(this.#file.name)} is truncated or duplicated`)
  }

  /** Consumes the start of `bytes`, and returns how many bytes it used. */
  #take(bytes: Buffer): number {
    if (this.#file) {
      const { left, sink } = this.#file
      const used = Math.min(left, bytes.length)
      sink(bytes.subarray(0, used))
      this.#file.left -= used
      if (this.#file.left === 0) this.#file = undefined
      return used
    }
    if (this.#skip > 0) {
      const used = Math.min(this.#skip, bytes.length)
      this.#skip -= used
      return used
    }
    const used = Math.min(block - this.#header.length, bytes.length)
    this.#header = Buffer.concat([this.#header, bytes.subarray(0, used)])
    if (this.#header.length === block) this.#begin(this.#header)
    return used
  }

  #begin(header: Buffer): void {
    this.#header = Buffer.alloc(0)
    if (header[0] === 0) {
      this.#ended = true
      return
    }
    const name = header.toString('latin1', 0, 100).replace(/\0.*$/s, '')
    const digits = header.toString('latin1', 124, 136).replace(/[\0 ]+$/, '')
    if (!/^[0-7]{1,11}$/.test(digits)) throw refuse(`bad size of ${JSON.stringify(name)}`)
    if (this.#seen.has(name)) throw refuse(`${JSON.stringify(name)} is truncated or duplicated`)
    this.#seen.add(name)
    const size = parseInt(digits, 8)
    const sink = this.#open(name, size)
    if (size > 0) this.#file = { name, left: size, sink }
    this.#skip = padding(size).length
  }
}

export function refuse(why: string): MeshError {
  return new MeshError('invalid', `failed to read snapshot file: ${why}`)
}
