/** The yamux frame format (its specification is public): a header of twelve bytes, big endian, followed by the payload of data frames. */
import { writeUint32 } from '../io/uint32.ts'

export const headerBytes = 12

/**
 * Frame types. The header field `length` is the payload size of a data frame, the increment of a window frame, an opaque value of a ping,
 * and the code of a go-away. `fence` (io/fence.ts) and `proof` (io/proof-channel.ts) are extensions; a proof has a payload.
 */
export const frame = { data: 0, window: 1, ping: 2, goAway: 3, fence: 4, proof: 5 } as const

/** `request` is an extension, which a peer may ignore. It marks the first frame of each HTTP request, because streams are reused. */
export const flag = { syn: 1, ack: 2, fin: 4, rst: 8, request: 16 } as const

/** Codes of a go-away. */
export const goAway = { normal: 0, protocolError: 1, internalError: 2 } as const

/** The initial window of each stream in both directions. The protocol fixes this value. */
export const initialWindow = 256 * 1024

export function writeHeader(into: Buffer, at: number, type: number, flags: number, streamId: number, length: number): void {
  into[at] = 0
  into[at + 1] = type
  into[at + 2] = 0
  into[at + 3] = flags
  writeUint32(into, at + 4, streamId)
  writeUint32(into, at + 8, length)
}
