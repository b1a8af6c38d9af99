/** Encoding of a stored value (a checksum, two revisions and a lease id before the bytes), and key ranges of prefixes. */
import { crc32 } from 'node:zlib'
import { Damage, quoteKey } from './damage.ts'
import type { Entry } from './store.ts'

export interface StoredRecord {
  createRevision: number
  modRevision: number
  /** Id of the lease; empty for none. */
  lease: string
  value: Uint8Array
}

export interface CheckedRecord extends StoredRecord {
  checksum: number
}

/**
 * Number of bytes before the lease id: the checksum, two revisions of 48 bits, and the length of the id. Formats before 6 have two float64
 * revisions in place of the first three fields. The value has the same offset in both layouts.
 */
const head = 17
export const checksumBytes = 4
/** The highest revision that a restore may set. It leaves half of the 48-bit range for later writes. */
export const maxRestoredRevision = 2 ** 47

/** Encodes a record. The checksum also covers the key, so that damage to the key is detected. */
export function encodeRecord(key: Buffer, record: StoredRecord): Buffer {
  const bytes = withLeaseAndValue(record)
  bytes.writeUIntBE(record.createRevision, 4, 6)
  bytes.writeUIntBE(record.modRevision, 10, 6)
  bytes.writeUInt32BE(checksumOfRecord(key, bytes, record.value), 0)
  return bytes
}

/** Throws `Damage` unless the checksum matches. */
export function decodeRecord(key: Buffer, bytes: Buffer): CheckedRecord {
  const start = head + (bytes[16] ?? 0)
  const value = bytes.subarray(start)
  const checksum = checksumOfRecord(key, bytes, value)
  if (bytes.length < start || bytes.readUInt32BE(0) !== checksum)
    throw new Damage(`the record ${quoteKey(key)} does not match its checksum`)
  return {
    createRevision: bytes.readUIntBE(4, 6),
    modRevision: bytes.readUIntBE(10, 6),
    lease: start === head ? '' : bytes.toString('latin1', head, start),
    value,
    checksum,
  }
}

/** The CRC-32 of key and value. */
export function checksumOf(key: Uint8Array, value: Uint8Array): number {
  return crc32(value, continued(0, key, 0, key.length))
}

/** The CRC-32 of the key and of the record after its checksum. `value` has the last bytes of the record. */
function checksumOfRecord(key: Uint8Array, bytes: Uint8Array, value: Uint8Array): number {
  const start = continued(continued(0, key, 0, key.length), bytes, checksumBytes, bytes.length - value.length)
  return value.length === 0 ? start : crc32(value, start)
}

/** Continues a CRC-32. For a few bytes, this loop costs less than a native call. */
function continued(start: number, bytes: Uint8Array, from: number, to: number): number {
  let crc = ~start
  for (let i = from; i < to; i += 1) crc = crcTable[(crc ^ bytes[i]!) & 0xff]! ^ (crc >>> 8)
  return ~crc >>> 0
}

const crcTable = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte
  for (let bit = 0; bit < 8; bit += 1) crc = crc & 1 ? 0xedb88320 ^ (crc >>> 1) : crc >>> 1
  return crc
})

/** Encodes a record of the formats before 6. */
export function encodeFormerRecord(record: StoredRecord): Buffer {
  const bytes = withLeaseAndValue(record)
  bytes.writeDoubleBE(record.createRevision, 0)
  bytes.writeDoubleBE(record.modRevision, 8)
  return bytes
}

export function decodeFormerRecord(bytes: Buffer): CheckedRecord {
  const start = head + bytes.readUInt8(16)
  return {
    createRevision: bytes.readDoubleBE(0),
    modRevision: bytes.readDoubleBE(8),
    lease: bytes.toString('latin1', head, start),
    value: bytes.subarray(start),
    checksum: 0,
  }
}

function withLeaseAndValue({ lease, value }: StoredRecord): Buffer {
  const bytes = Buffer.allocUnsafe(head + lease.length + value.length)
  bytes.writeUInt8(lease.length, 16)
  if (lease !== '') bytes.write(lease, head, 'latin1')
  bytes.set(value, head + lease.length)
  return bytes
}

/** Returns the key of the row in the table `leased` that attaches `key` to a lease. */
export function leasedKey(lease: string, key: Buffer): Buffer {
  return Buffer.concat([Buffer.from(`${lease}\0`), key])
}

export function entryOf(key: string, record: StoredRecord): Entry {
  return { key, value: record.value, createRevision: record.createRevision, modRevision: record.modRevision }
}

/** The range of keys that start with `prefix`, with an exclusive end; everything for an empty prefix. */
export function rangeOf(prefix: Buffer): { start?: Buffer; end?: Buffer } {
  if (prefix.length === 0) return {}
  let last = prefix.length - 1
  while (last >= 0 && prefix[last] === 0xff) last -= 1
  if (last < 0) return { start: prefix }
  const end = Buffer.from(prefix.subarray(0, last + 1))
  end[last]! += 1
  return { start: prefix, end }
}
