/** Reads the whole body of a request or response of node:http2, up to a size. */
import type { Readable } from 'node:stream'
import { MeshError } from './errors.ts'

export async function readWhole(stream: Readable, maxBytes: number, onData?: () => void): Promise<Buffer> {
  const chunks: Buffer[] = []
  let size = 0
  for await (const chunk of stream as AsyncIterable<Buffer>) {
    onData?.()
    size += chunk.length
    if (size > maxBytes) throw new MeshError('too-large', `the message is larger than ${maxBytes} bytes`)
    chunks.push(chunk)
  }
  return Buffer.concat(chunks)
}
