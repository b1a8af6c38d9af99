/**
 * Verifies LMDB's file with ordinary reads. LMDB maps the file into memory and trusts every page, so damage would end the process with a
 * signal and no message, or hide records. The verification starts at the newer of the two meta pages, and visits every page in use. It
 * knows the layout of the LMDB in lmdb-js, on 64-bit little-endian hosts; test/agent/state/store/damage.test.ts fails if an update changes that
 * layout.
 */
import { fstatSync, readSync } from 'node:fs'
import { Damage } from './damage.ts'
import { checksumBytes, checksumOf, decodeRecord } from './record.ts'
import { decodeSummary, metaKeys, plainTables, type Summary } from './rows.ts'

/** Offsets in the header of every page. `lower` and `upper` enclose the free space, and count from `end`, as do the offsets of nodes. */
const header = { number: 0, transaction: 8, flags: 18, lower: 20, upper: 22, overflowPages: 20, end: 24 } as const
const meta = {
  magic: 24,
  version: 28,
  mapSize: 40,
  freeTree: 48,
  pageSize: 48,
  mainTree: 96,
  lastPage: 144,
  transaction: 152,
  end: 160,
} as const
const tree = { flags: 4, depth: 6, rows: 32, root: 40, end: 48 } as const
/** Offsets in a node. It starts with the size of its value, or in a branch with a page number. */
const node = { flags: 4, keySize: 6, key: 8 } as const
/** Offsets in the value of a node whose data are in overflow pages. */
const overflow = { first: 0, pages: 16, end: 24 } as const
const pageFlags = { branch: 1, leaf: 2, overflow: 4, meta: 8 } as const
const nodeFlags = { overflow: 1, table: 2 } as const
/** The flags of a tree that change the order of its keys or the layout of its values. */
const layoutFlags = { all: 0x17e, integerKeys: 8 } as const
const magic = 0xbeefc0de
const maxDepth = 32
/** LMDB maps twice the size that it needs; a larger number than this cannot be mapped. */
const maxMapBytes = 2 ** 42

interface Tree {
  depth: number
  rows: number
  root: number
}

interface Walk {
  name: string
  /** The flag that each node has, if any. */
  nodeFlag?: number
  /** The keys are native integers, whose order is not that of their bytes. */
  hasIntegerKeys?: boolean
  /** Called with each row; the buffers are valid only during the call. Without it, no value is read beyond its checksum. */
  visit?: ((key: Buffer, value: Buffer) => unknown) | undefined
}

interface Totals {
  rows: number
  /** The sum of the first four bytes of all values, where records have their checksums. */
  sum: number
}

/** A page as bytes and as the 16-bit words that its header and its nodes consist of. */
interface Page {
  bytes: Buffer
  words: Uint16Array
}

/** A page to verify. Its keys must be at least `from` and less than `to`, or lookups would miss them. */
interface Place {
  number: number
  level: number
  from: Buffer | undefined
  to: Buffer | undefined
}

/**
 * Throws `Damage`, or the error of a failed read. Returns undefined for intact data without checksums. With `withValues`, it also verifies each
 * record; otherwise that is left to its readers. The pages must not be reused meanwhile: either nothing writes, or a read transaction is open.
 */
export function* verifyStoreFile(file: number, { withValues }: { withValues: boolean }): Generator<void, Summary | undefined> {
  const pages = new Pages(file)
  const tables = new Map<string, Tree>()
  const addTable = (key: Buffer, value: Buffer) => tables.set(key.toString().replace(/\0$/, ''), treeAt(value, 0, 0))
  yield* pages.walk(pages.main, { name: 'the list of tables', nodeFlag: nodeFlags.table, visit: addTable })
  let summary: Summary | undefined
  let sum = 0
  for (const name of plainTables) {
    const visit = (key: Buffer, value: Buffer) => {
      if (name === 'meta' && !Object.values(metaKeys).some(each => each.equals(key))) throw new Damage('its table meta has an unknown row')
      if (name === 'meta' && key.equals(metaKeys.summary)) summary = decodeSummary(value)
      else sum = (sum + checksumOf(key, value)) >>> 0
    }
    yield* pages.walk(tables.get(name), { name: `the table ${name}`, visit })
    tables.delete(name)
  }
  const records = yield* pages.walk(tables.get('entries'), { name: 'the records', visit: summary && withValues ? decodeRecord : undefined })
  sum = (sum + records.sum) >>> 0
  tables.delete('entries')
  if (tables.size > 0) throw new Damage('data.mdb has an unknown table')
  yield* pages.verifyFreeList()
  if (summary && summary.sum !== sum)
    throw new Damage('records in data.mdb are missing, altered or outdated (the sum of checksums differs)')
  return summary
}

class Pages {
  readonly main: Tree
  readonly #free: Tree
  readonly #file: number
  readonly #fileBytes: number
  readonly #pageSize: number
  readonly #lastPage: number
  readonly #transaction: number
  /** 1 for each page of the file that is in use. */
  readonly #used: Uint8Array
  readonly #page: Page

  constructor(file: number) {
    this.#file = file
    const first = metaAt(file, 0)
    this.#pageSize = first.readUInt32LE(meta.pageSize)
    if (this.#pageSize < 512 || this.#pageSize > 65_536 || this.#pageSize % 512 !== 0) throw notAStore()
    const second = metaAt(file, this.#pageSize)
    const [even, odd] = [numberAt(first, meta.transaction), numberAt(second, meta.transaction)]
    // Commits alternate between the two meta pages, so their transaction ids must be consecutive.
    const isAlternating = even % 2 === 0 && (Math.abs(even - odd) === 1 || even + odd === 0)
    if (!isAlternating || second.readUInt32LE(meta.pageSize) !== this.#pageSize) throw notAStore()
    const newer = even >= odd ? first : second
    this.#transaction = Math.max(even, odd)
    this.#lastPage = numberAt(newer, meta.lastPage)
    this.main = treeAt(newer, meta.mainTree, 0)
    this.#free = treeAt(newer, meta.freeTree, layoutFlags.integerKeys)
    // Read the size after the meta pages, because a commit extends the file before it writes a meta page.
    this.#fileBytes = fstatSync(file).size
    const memory = new ArrayBuffer(this.#pageSize)
    this.#page = { bytes: Buffer.from(memory), words: new Uint16Array(memory) }
    this.#used = new Uint8Array(Math.floor(this.#fileBytes / this.#pageSize))
  }

  *walk(start: Tree | undefined, walk: Walk): Generator<void, Totals> {
    const totals = { rows: 0, sum: 0 }
    if (!start) return totals
    const due: Place[] = start.depth > 0 ? [{ number: start.root, level: 1, from: undefined, to: undefined }] : []
    for (let place = due.pop(); place; place = due.pop()) {
      const isLeaf = place.level === start.depth
      this.#read(this.#page.bytes, place.number, 1, isLeaf ? pageFlags.leaf : pageFlags.branch, walk)
      const count = countNodes(this.#page)
      if (count === 0 || (!walk.hasIntegerKeys && !isInOrder(this.#page, isLeaf ? 0 : 1, count, place))) throw corrupt(place.number, walk)
      if (isLeaf) this.#leaf(count, place.number, walk, totals)
      else due.push(...childrenOf(this.#page, count, place))
      yield
    }
    if (!walk.hasIntegerKeys && totals.rows !== start.rows)
      throw new Damage(`data.mdb has ${totals.rows} of ${start.rows} rows of ${walk.name}`)
    return totals
  }

  /** A page in use that is listed as free would be overwritten by a later commit. Call this after all other walks. */
  *verifyFreeList(): Generator<void, void> {
    const lists: Buffer[] = []
    yield* this.walk(this.#free, { name: 'the free list', hasIntegerKeys: true, visit: (_key, value) => lists.push(Buffer.from(value)) })
    const damaged = () => new Damage('the list of free pages in data.mdb is corrupt')
    let free = 0
    for (const list of lists) {
      const count = list.length < 8 ? Infinity : numberAt(list, 0)
      if ((count + 1) * 8 > list.length) throw damaged()
      for (let i = 1; i <= count; i += 1) {
        const entry = Number(list.readBigInt64LE(i * 8))
        if (entry === 0) continue
        // A negative entry is the length of a run, whose first page follows.
        if (entry < 0 && (++i + 1) * 8 > list.length) throw damaged()
        const [first, length] = entry < 0 ? [numberAt(list, i * 8), -entry] : [entry, 1]
        if (first < 2 || first + length - 1 > this.#lastPage || this.#used.subarray(first, first + length).includes(1)) throw damaged()
        free += length
      }
      yield
    }
    // LMDB does not write pages that one transaction allocates and frees, so the file may end before the last page. It also leaks a few
    // pages.
    if (this.#lastPage > 2 * (this.#used.length + free) + 1024) throw notAStore()
  }

  #leaf(count: number, number: number, walk: Walk, totals: Totals): void {
    const { bytes, words } = this.#page
    const { nodeFlag = 0, visit } = walk
    let sum = totals.sum | 0
    for (let i = 0; i < count; i += 1) {
      const at = nodeAt(words, i)
      const flags = words[(at + node.flags) >> 1]
      const size = words[at >> 1]! + words[(at >> 1) + 1]! * 65_536
      const start = at + node.key + words[(at + node.keySize) >> 1]!
      if (walk.hasIntegerKeys && (start - at !== node.key + 8 || !this.#isTransaction(numberAt(bytes, at + node.key))))
        throw corrupt(number, walk)
      if (flags === nodeFlag && start + size <= bytes.length) {
        sum = (sum + ((bytes[start]! << 24) | (bytes[start + 1]! << 16) | (bytes[start + 2]! << 8) | bytes[start + 3]!)) | 0
        visit?.(keyAt(this.#page, at), bytes.subarray(start, start + size))
      } else if (flags === nodeFlags.overflow && nodeFlag === 0 && start + overflow.end <= bytes.length) {
        sum = (sum + this.#overflow(at, start, size, number, walk)) | 0
      } else throw corrupt(number, walk)
    }
    totals.rows += count
    totals.sum = sum >>> 0
  }

  /** Verifies the pages of a large value, and returns its first four bytes. */
  #overflow(at: number, start: number, size: number, leaf: number, walk: Walk): number {
    const { bytes } = this.#page
    const [first, count] = [numberAt(bytes, start + overflow.first), numberAt(bytes, start + overflow.pages)]
    if (header.end + size > count * this.#pageSize) throw corrupt(leaf, walk)
    const head = Buffer.allocUnsafe(header.end + checksumBytes)
    this.#read(head, first, count, pageFlags.overflow, walk)
    if (head.readUInt32LE(header.overflowPages) !== count) throw corrupt(first, walk)
    walk.visit?.(keyAt(this.#page, at), this.#bytes(Buffer.allocUnsafe(size), first * this.#pageSize + header.end))
    return head.readInt32BE(header.end)
  }

  #isTransaction(id: number): boolean {
    return id > 0 && id <= this.#transaction
  }

  /** Reads the start of `count` pages into the buffer, and marks them as used. */
  #read(into: Buffer, number: number, count: number, flags: number, walk: Walk): void {
    if (number < 2 || number + count - 1 > this.#lastPage) throw corrupt(number, walk)
    if (number + count > this.#used.length)
      throw new Damage(`data.mdb is truncated, it has ${this.#fileBytes} of ${(this.#lastPage + 1) * this.#pageSize} bytes`)
    for (let each = number; each < number + count; each += 1) {
      if (this.#used[each] === 1) throw corrupt(each, walk)
      this.#used[each] = 1
    }
    this.#bytes(into, number * this.#pageSize)
    // LMDB would modify a page of a later transaction in place, in its read-only map.
    const isOfSnapshot = numberAt(into, header.number) === number && numberAt(into, header.transaction) <= this.#transaction
    if (!isOfSnapshot || into.readUInt16LE(header.flags) !== flags) throw corrupt(number, walk)
  }

  #bytes(into: Buffer, position: number): Buffer {
    if (readSync(this.#file, into, 0, into.length, position) < into.length) throw new Damage('data.mdb is truncated')
    return into
  }
}

function metaAt(file: number, position: number): Buffer {
  const page = Buffer.alloc(meta.end)
  const isMeta =
    readSync(file, page, 0, meta.end, position) === meta.end &&
    page.readUInt16LE(header.flags) === pageFlags.meta &&
    page.readUInt32LE(meta.magic) === magic &&
    page.readUInt16LE(meta.version) === 2 &&
    numberAt(page, meta.mapSize) <= maxMapBytes
  if (!isMeta) throw notAStore()
  return page
}

function treeAt(bytes: Buffer, at: number, flags: number): Tree {
  if (bytes.length < at + tree.end || (bytes.readUInt16LE(at + tree.flags) & layoutFlags.all) !== flags) throw notAStore()
  const [depth, root] = [bytes.readUInt16LE(at + tree.depth), numberAt(bytes, at + tree.root)]
  const isEmpty = bytes.readBigInt64LE(at + tree.root) === -1n
  if (depth > maxDepth || isEmpty !== (depth === 0)) throw notAStore()
  return { depth, root, rows: numberAt(bytes, at + tree.rows) }
}

// The functions from here on run for every record at each start, so they must not allocate or call native code per node.

function nodeAt(words: Uint16Array, index: number): number {
  return header.end + words[(header.end >> 1) + index]!
}

/** Returns the number of nodes in a page, or 0 if a node or its key is out of bounds. */
function countNodes({ bytes, words }: Page): number {
  const lower = words[header.lower >> 1]!
  const upper = header.end + words[header.upper >> 1]!
  if (lower % 2 !== 0 || header.end + lower > upper || upper > bytes.length) return 0
  let lowest = bytes.length
  for (let i = 0; i < lower >> 1; i += 1) {
    const at = nodeAt(words, i)
    if (at % 2 !== 0 || at + node.key > bytes.length || at + node.key + words[(at + node.keySize) >> 1]! > bytes.length) return 0
    if (at < lowest) lowest = at
  }
  return lowest === upper ? lower >> 1 : 0
}

/** Whether the keys of a page ascend and lie within `from` and `to`. The first node of a branch has no key, so `first` is 1 there. */
function isInOrder(page: Page, first: number, count: number, { from, to }: Place): boolean {
  if (first === count) return true
  const { bytes, words } = page
  let start = nodeAt(words, first) + node.key
  let length = words[(start >> 1) - 1]!
  if (from && compare(from, 0, from.length, bytes, start, length) > 0) return false
  for (let i = first + 1; i < count; i += 1) {
    const next = nodeAt(words, i) + node.key
    const nextLength = words[(next >> 1) - 1]!
    if (compare(bytes, start, length, bytes, next, nextLength) >= 0) return false
    start = next
    length = nextLength
  }
  return !to || compare(bytes, start, length, to, 0, to.length) < 0
}

function compare(a: Buffer, startOfA: number, lengthOfA: number, b: Buffer, startOfB: number, lengthOfB: number): number {
  const length = lengthOfA < lengthOfB ? lengthOfA : lengthOfB
  for (let i = 0; i < length; i += 1) if (a[startOfA + i] !== b[startOfB + i]) return a[startOfA + i]! - b[startOfB + i]!
  return lengthOfA - lengthOfB
}

/** Returns the child pages of a branch in reverse order, for a stack. */
function childrenOf({ bytes, words }: Page, count: number, { level, from, to }: Place): Place[] {
  const copy = { bytes: Buffer.from(bytes), words }
  const children: Place[] = []
  for (let i = count - 1; i >= 0; i -= 1) {
    const at = nodeAt(words, i)
    children.push({
      number: bytes.readUIntLE(at, 6),
      level: level + 1,
      from: i === 0 ? from : keyAt(copy, at),
      to: children.at(-1)?.from ?? to,
    })
  }
  return children
}

function keyAt({ bytes, words }: Page, at: number): Buffer {
  return bytes.subarray(at + node.key, at + node.key + words[(at + node.keySize) >> 1]!)
}

/** Reads a 64-bit integer. Only damaged values are too large to be exact. */
function numberAt(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 2 ** 32
}

function notAStore(): Damage {
  return new Damage('data.mdb is not a store, or is corrupt')
}

function corrupt(number: number, { name }: Walk): Damage {
  return new Damage(`page ${number} of data.mdb, which belongs to ${name}, is corrupt`)
}
