/** Reads a stream to its end, and fails if it exceeds a size. */
import { MeshError } from '../errors.ts'

export async function readLimited(
  stream: AsyncIterable<Uint8Array | string>,
  maxBytes: number,
  { onData, tooLarge }: { onData?: (() => void) | undefined; tooLarge?: () => Error } = {},
): Promise<Buffer> {
  const chunks: Uint8Array[] = []
  let size = 0
  for await (const data of stream) {
    const chunk = typeof data === 'string' ? Buffer.from(data) : data
    onData?.()
    size += chunk.length
    if (size > maxBytes) throw tooLarge?.() ?? new MeshError('too-large', `the message is larger than ${maxBytes} bytes`)
    chunks.push(chunk)
  }
  return Buffer.concat(chunks)
}
