/**
 * Encodes the header blocks of a connection (RFC 7541). Huffman coding is not used, because it costs more CPU than it saves. A field enters
 * the table when the same value is sent twice in a row, so values that change with every request do not displace stable ones; of such
 * fields only the name is put into the table. Memory is bounded by the table and by `maxNames`. Entries are numbered in order of insertion,
 * and an entry is still in the table if and only if its number is above `evicted`.
 */
import { writeLatin1 } from '../../../lib/node-internals/latin1.ts'
import { fieldOverhead, firstDynamicIndex, staticNames, type StaticName } from './static-table.ts'

const maxTableBytes = 4096
const slots = maxTableBytes / fieldOverhead
/** Most names that are remembered: at least twice what the table can hold, so that names are rarely forgotten. */
const maxNames = 2 * slots
/** A field larger than this fraction of the table is not added to it. */
const maxFraction = 1 / 4

/** Fields whose values change with each message or are unique to a client. */
const neverInserted = new Set(['content-length', 'etag', 'last-modified', 'set-cookie', 'if-none-match', 'location', 'date'])
/** Short values of these fields are never indexed, because an attacker could guess them from the compressed size (RFC 7541 7.1.3). */
const guessable = { names: new Set(['authorization', 'cookie']), below: 20 } as const

/** A field representation: the flag in its first octet, and the largest value of the integer in the rest of it. */
interface Representation {
  readonly flag: number
  readonly prefix: number
}
const indexed: Representation = { flag: 0x80, prefix: 0x7f }
const inserting: Representation = { flag: 0x40, prefix: 0x3f }
const plain: Representation = { flag: 0x00, prefix: 0x0f }
const neverIndexed: Representation = { flag: 0x10, prefix: 0x0f }
const sizeUpdate: Representation = { flag: 0x20, prefix: 0x1f }
const textLength: Representation = { flag: 0x00, prefix: 0x7f }

/** Upper bounds, in bytes, for two table size updates, and for the overhead of encoding one name or one value. */
const boundOfUpdates = 8
const boundOfText = 8

/** Up to this many characters, a loop copies a string faster than a call into Node. */
const maxLooped = 16

interface Entry {
  readonly known: KnownName
  readonly value: string
  readonly size: number
}

/** A name that was sent before, with its last value and its entries in the table. */
class KnownName {
  readonly name: string
  readonly fixed: StaticName | undefined
  readonly insertable: boolean
  /** Values shorter than this are never indexed. */
  readonly secretBelow: number
  /** Numbers of this name's entries in the dynamic table, by value. */
  entries: Map<string, number> | undefined
  /** Number of the newest entry with this name. */
  newest = 0
  /** This name was sent before with a value that was in no table. */
  seen = false
  /** The last value that may be indexed. */
  value: string | undefined
  /** Where `value` is stored: the number of an entry, which may have been evicted; a negative index of the static table; or 0. */
  place = 0

  constructor(name: string) {
    this.name = name
    this.fixed = staticNames.get(name)
    this.insertable = !neverInserted.has(name)
    this.secretBelow = guessable.names.has(name) ? guessable.below : 0
  }
}

export class HpackEncoder {
  private readonly names = new Map<string, KnownName>()
  /** Entries are numbered from 1. These are the numbers of the newest entry and of the last evicted one. */
  private inserted = 0
  private evicted = 0
  /** The dynamic table, indexed by entry number modulo `slots`. */
  private readonly table: (Entry | undefined)[] = Array.from({ length: slots }, () => undefined)
  private tableBytes = 0
  private capacity = maxTableBytes
  /** The table capacity last announced to the other side, and the smallest capacity since then. */
  private announced = maxTableBytes
  private least = maxTableBytes

  /** Applies the other side's SETTINGS_HEADER_TABLE_SIZE. The next block announces the resulting size. */
  setTableBytes(bytes: number): void {
    this.capacity = Math.min(bytes, maxTableBytes)
    this.least = Math.min(this.least, this.capacity)
    this.evict(this.capacity)
  }

  /** Upper bound for the bytes that `encode` writes for these fields. */
  bound(fields: readonly string[]): number {
    let bytes = boundOfUpdates + fields.length * boundOfText
    for (let i = 0; i < fields.length; i++) bytes += fields[i]!.length
    return bytes
  }

  /** Encodes names and values in turn. Returns the end position. */
  encode(fields: readonly string[], sensitive: ReadonlySet<string> | undefined, into: Buffer, start: number): number {
    let at = this.least === this.announced && this.capacity === this.announced ? start : this.writeSizeUpdates(into, start)
    for (let i = 0; i < fields.length; i += 2) {
      const name = fields[i]!
      const value = fields[i + 1]!
      const known = this.names.get(name) ?? this.remember(name)
      const secret = sensitive !== undefined && sensitive.has(name)
      if (secret || value.length < known.secretBelow) at = this.writeLiteral(known, value, neverIndexed, into, at)
      else {
        const again = known.value === value
        const place = again ? known.place : this.find(known, value)
        if (place < 0) into[at++] = indexed.flag - place
        else if (place > this.evicted) at = writeInteger(into, at, indexed, this.indexOf(place))
        else at = this.writeNew(known, value, again, into, at)
      }
    }
    return at
  }

  /** Finds a value in the tables, and remembers it as the last one of this name. */
  private find(known: KnownName, value: string): number {
    const place = -(known.fixed?.values.get(value) ?? 0) || (known.entries?.get(value) ?? 0)
    const size = known.name.length + value.length + fieldOverhead
    if (size <= maxTableBytes * maxFraction) {
      known.value = value
      known.place = place
    }
    return place
  }

  /** Writes a field that is in no table. */
  private writeNew(known: KnownName, value: string, again: boolean, into: Buffer, at: number): number {
    const worthIt = again || (known.seen && this.nameIndexOf(known) === 0)
    known.seen = true
    const size = known.name.length + value.length + fieldOverhead
    if (!worthIt || !known.insertable || size > this.capacity * maxFraction) return this.writeLiteral(known, value, plain, into, at)
    // Written before the insertion, which changes the index of the name.
    const end = this.writeLiteral(known, value, inserting, into, at)
    this.insert({ known, value, size })
    return end
  }

  private writeLiteral(known: KnownName, value: string, representation: Representation, into: Buffer, start: number): number {
    const index = this.nameIndexOf(known)
    const at = writeInteger(into, start, representation, index)
    return writeText(into, index === 0 ? writeText(into, at, known.name) : at, value)
  }

  /** Returns 0 if the name is in no table. */
  private nameIndexOf(known: KnownName): number {
    if (known.fixed !== undefined) return known.fixed.index
    return known.newest > this.evicted ? this.indexOf(known.newest) : 0
  }

  private indexOf(number: number): number {
    return firstDynamicIndex + this.inserted - number
  }

  private insert(entry: Entry): void {
    const { known, value, size } = entry
    this.evict(this.capacity - size)
    this.inserted += 1
    this.table[this.inserted % slots] = entry
    this.tableBytes += size
    known.newest = known.place = this.inserted
    known.entries ??= new Map()
    known.entries.set(value, this.inserted)
  }

  /** Evicts the oldest entries until the table holds at most `bytes`. */
  private evict(bytes: number): void {
    while (this.tableBytes > bytes) {
      this.evicted += 1
      const slot = this.evicted % slots
      const { known, value, size } = this.table[slot]!
      known.entries!.delete(value)
      this.table[slot] = undefined
      this.tableBytes -= size
    }
  }

  private remember(name: string): KnownName {
    const known = new KnownName(name)
    if (name.length > maxTableBytes * maxFraction) return known
    if (this.names.size >= maxNames) for (const each of this.names.values()) if (each.newest <= this.evicted) this.names.delete(each.name)
    this.names.set(name, known)
    return known
  }

  private writeSizeUpdates(into: Buffer, start: number): number {
    let at = start
    if (this.least < this.announced && this.least < this.capacity) at = writeInteger(into, at, sizeUpdate, this.least)
    this.announced = this.least = this.capacity
    return writeInteger(into, at, sizeUpdate, this.capacity)
  }
}

function writeInteger(into: Buffer, start: number, { flag, prefix }: Representation, value: number): number {
  let at = start
  if (value < prefix) {
    into[at] = flag | value
    return at + 1
  }
  into[at++] = flag | prefix
  let rest = value - prefix
  for (; rest >= 0x80; rest >>>= 7) into[at++] = rest | 0x80
  into[at] = rest
  return at + 1
}

function writeText(into: Buffer, start: number, text: string): number {
  const { length } = text
  const at = writeInteger(into, start, textLength, length)
  if (length > maxLooped) writeLatin1(into, text, at)
  else for (let i = 0; i < length; i++) into[at + i] = text.charCodeAt(i)
  return at + length
}
