/**
 * Decodes protobuf from untrusted peers. Two bytes on the wire can become an object of hundreds of bytes in memory, so a message within the
 * size limit could take gigabytes and half a minute. The number of fields read is therefore limited.
 */
import { BinaryReader } from '@bufbuild/protobuf/wire'

export class TooManyFields extends Error {}

/** Every field and every length is read through `uint32`, including nested and unknown fields. */
class BoundedReader extends BinaryReader {
  constructor(bytes: Uint8Array, maxReads: number, fields: { read: number }) {
    super(bytes)
    const read = this.uint32
    this.uint32 = () => {
      fields.read += 1
      if (fields.read > maxReads) throw new TooManyFields('the message has too many fields')
      return read.call(this)
    }
  }
}

/**
 * Decodes a message, or throws TooManyFields. `maxReads` limits the tags and lengths, of which a string field takes two. `fields` receives
 * the number read.
 */
export function decodeBounded<T>(
  codec: { decode(input: BinaryReader): T },
  bytes: Uint8Array,
  maxReads: number,
  fields: { read: number } = { read: 0 },
): T {
  return codec.decode(new BoundedReader(bytes, maxReads, fields))
}
