/**
 * Decodes the header blocks of a connection (RFC 7541). For any input, each byte is read once, nothing is thrown, and memory is bounded
 * by the table and the limits. A field is checked when it is read as a literal, and the table stores the result.
 */
import { readLatin1 } from '../../../lib/node-internals/latin1.ts'
import { decodeHuffman, huffmanRoom } from './huffman.ts'
import { badName, badValue, forbidden } from './octets.ts'
import { fieldOverhead, firstDynamicIndex, noField, staticFields, TableField } from './static-table.ts'

export interface ListLimits {
  /** Most bytes of a header list, counted as in RFC 9113 6.5.2. */
  readonly headerListBytes: number
  readonly headerCount: number
}

/** Size of a table before the first update. */
const initialTableBytes = 4096
/** A block may begin with two updates: the smallest size since the last block, and the final one (RFC 7541 4.2). */
const maxSizeUpdates = 2

/** Shared buffer for decoding a string. Longer strings get their own. */
const scratch = Buffer.allocUnsafeSlow(16 * 1024)

export class HpackDecoder {
  /**
   * Fields of the last block: names and values in turn, with pseudo-header fields. Each character is a byte. The caller may keep the
   * array.
   */
  fields: string[] = []
  /** Names of fields that must never be put into a table (RFC 7541 6.2.3). */
  sensitive: Set<string> | undefined
  /** A name or value contains an octet that RFC 9113 8.2.1 forbids. */
  malformed = false
  /** The list exceeds the limit on bytes (1) or fields (2). Later fields are missing. */
  tooLarge: 0 | 1 | 2 = 0

  /** Largest size that an update may set. */
  private readonly maxTableBytes: number
  /** The dynamic table, as a ring buffer. The newest field is at `newest`, older ones before it. */
  private readonly table: TableField[]
  private readonly mask: number
  private newest = 0
  private count = 0
  private tableBytes = 0
  private capacity = initialTableBytes
  /** Position after the last value that was read. */
  private at = 0
  /** Bits of `forbidden` for the last string that was read. */
  private bad = 0

  /**
   * `tableBytes` is our SETTINGS_HEADER_TABLE_SIZE. A value below 4096 applies once the other side has sent a size update, because it may
   * not have read the setting before.
   */
  constructor(tableBytes: number) {
    this.maxTableBytes = tableBytes
    const most = Math.max(tableBytes, initialTableBytes) / fieldOverhead
    const slots = 2 ** Math.ceil(Math.log2(most))
    this.table = Array.from({ length: slots }, () => noField)
    this.mask = slots - 1
  }

  /**
   * Decodes the block bytes[start, end). Returns false for an invalid block. The tables of both sides then differ, and the connection has
   * to end with COMPRESSION_ERROR.
   */
  decode(bytes: Buffer, start: number, end: number, limits: ListLimits): boolean {
    const fields: string[] = []
    this.fields = fields
    this.sensitive = undefined
    this.malformed = false
    this.tooLarge = 0
    let bad = 0
    let listBytes = 0
    let listCount = 0
    let cookies = 0
    let at = start
    if (at < end && (bytes[at]! & 0xe0) === 0x20) {
      if (!this.readSizeUpdates(bytes, at, end)) return false
      at = this.at
    }
    while (at < end) {
      const first = bytes[at]!
      let field: TableField | undefined
      if (first > 0x80 && first < 0xff) {
        field = this.fieldAt(first & 0x7f)
        at += 1
      } else {
        field = first >= 0x80 ? this.readLongIndex(bytes, at, end) : this.readLiteral(bytes, at, end)
        at = this.at
      }
      if (field === undefined) return false
      bad |= field.bad
      listBytes += field.size
      // Browsers send each cookie as a field of its own (RFC 9113 8.2.3). They are joined later, so they count as one.
      if (field.name !== 'cookie' || cookies++ === 0) listCount += 1
      if (listBytes > limits.headerListBytes || listCount > limits.headerCount) {
        if (this.tooLarge === 0) this.tooLarge = listBytes > limits.headerListBytes ? 1 : 2
      } else fields.push(field.name, field.value)
    }
    this.malformed = bad !== 0
    return true
  }

  private fieldAt(index: number): TableField | undefined {
    if (index < firstDynamicIndex) return staticFields[index]
    const age = index - firstDynamicIndex
    return age < this.count ? this.table[(this.newest - age) & this.mask] : undefined
  }

  private readLongIndex(bytes: Buffer, at: number, end: number): TableField | undefined {
    const index = this.readInteger(bytes, at, end, 0x7f)
    return index <= 0 ? undefined : this.fieldAt(index)
  }

  private readLiteral(bytes: Buffer, start: number, end: number): TableField | undefined {
    const first = bytes[start]!
    const indexed = first >= 0x40
    // Size updates are allowed only at the start of a block.
    if (!indexed && first >= 0x20) return undefined
    const index = this.readInteger(bytes, start, end, indexed ? 0x3f : 0x0f)
    if (index < 0) return undefined
    let name: string | undefined
    let bad = 0
    if (index === 0) {
      name = this.readString(bytes, end, true)
      bad = this.bad & badName
    } else {
      const named = this.fieldAt(index)
      if (named === undefined) return undefined
      name = named.name
      bad = named.bad & badName
    }
    if (name === undefined) return undefined
    const value = this.readString(bytes, end, false)
    if (value === undefined) return undefined
    const field = new TableField(name, value, bad | (this.bad & badValue))
    if (indexed) this.insert(field)
    else if (first >= 0x10 && this.tooLarge === 0) (this.sensitive ??= new Set()).add(name)
    return field
  }

  private readSizeUpdates(bytes: Buffer, start: number, end: number): boolean {
    this.at = start
    for (let updates = 0; this.at < end && (bytes[this.at]! & 0xe0) === 0x20; updates++) {
      const size = this.readInteger(bytes, this.at, end, 0x1f)
      if (size < 0 || size > this.maxTableBytes || updates === maxSizeUpdates) return false
      this.capacity = size
      this.evict(size)
    }
    return true
  }

  private insert(field: TableField): void {
    this.evict(this.capacity - field.size)
    // A field larger than the table empties it (RFC 7541 4.4).
    if (field.size > this.capacity) return
    this.newest = (this.newest + 1) & this.mask
    this.table[this.newest] = field
    this.count += 1
    this.tableBytes += field.size
  }

  /** Evicts the oldest fields until the table holds at most `bytes`. */
  private evict(bytes: number): void {
    while (this.tableBytes > bytes && this.count > 0) {
      this.count -= 1
      const oldest = (this.newest - this.count) & this.mask
      this.tableBytes -= this.table[oldest]!.size
      this.table[oldest] = noField
    }
  }

  /** Returns -1 if the integer is incomplete or has more than 29 bits. */
  private readInteger(bytes: Buffer, start: number, end: number, prefix: number): number {
    let value = bytes[start]! & prefix
    let at = start + 1
    if (value === prefix)
      for (let shift = 0; ; shift += 7) {
        if (at >= end || shift > 21) return -1
        const octet = bytes[at++]!
        value += (octet & 0x7f) << shift
        if (octet < 0x80) break
      }
    this.at = at
    return value
  }

  private readString(bytes: Buffer, end: number, isName: boolean): string | undefined {
    if (this.at >= end) return undefined
    const coded = bytes[this.at]! >= 0x80
    const length = this.readInteger(bytes, this.at, end, 0x7f)
    const start = this.at
    if (length < 0 || length > end - start) return undefined
    this.at = start + length
    if (!coded) {
      this.bad = isName ? checkName(bytes, start, start + length) : checkValue(bytes, start, start + length)
      return readLatin1(bytes, start, start + length)
    }
    const room = huffmanRoom(length)
    const into = room <= scratch.length ? scratch : Buffer.allocUnsafe(room)
    const decoded = decodeHuffman(bytes, start, start + length, into)
    if (decoded < 0) return undefined
    const size = decoded >>> 1
    if (isName) this.bad = checkName(into, 0, size)
    else this.bad = (decoded & 1) === 0 ? checkEnds(into, 0, size) : badValue
    return readLatin1(into, 0, size)
  }
}

function checkName(bytes: Buffer, start: number, end: number): number {
  const from = start < end && bytes[start] === 0x3a ? start + 1 : start
  let bad = from < end ? 0 : badName
  for (let i = from; i < end; i++) bad |= forbidden[bytes[i]!]!
  return bad
}

function checkValue(bytes: Buffer, start: number, end: number): number {
  let bad = checkEnds(bytes, start, end)
  for (let i = start; i < end; i++) bad |= forbidden[bytes[i]!]!
  return bad
}

/** A value must not begin or end with a space or tab. */
function checkEnds(bytes: Buffer, start: number, end: number): number {
  return start < end && (isBlank(bytes[start]!) || isBlank(bytes[end - 1]!)) ? badValue : 0
}

function isBlank(octet: number): boolean {
  return octet === 0x20 || octet === 0x09
}
