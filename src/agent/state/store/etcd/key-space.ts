/**
 * The layout of the store's keys in etcd. All are under one prefix, which nothing else may use. `data/` has the records; the other keys are
 * internal. One range covers them all, so one watch and one list see everything.
 */
import { rangeOf } from '../record.ts'

export interface KeyRange {
  key: Buffer
  /** The exclusive end of the range. */
  rangeEnd: Buffer
}

export class KeySpace {
  readonly prefix: string
  readonly everything: KeyRange
  /** The key into which each transaction writes a unique id. Its revision is therefore the revision of the store's newest write. */
  readonly head: Buffer
  /** The key that maps the revisions of etcd to those of the store (revisions.ts). */
  readonly revisions: Buffer
  readonly #data: string
  /** The prefix of all record keys. */
  readonly #records: Buffer

  constructor(prefix: string) {
    this.prefix = prefix.endsWith('/') ? prefix : `${prefix}/`
    this.everything = this.#under(this.prefix)
    this.head = Buffer.from(`${this.prefix}head`)
    this.revisions = Buffer.from(`${this.prefix}revisions`)
    this.#data = `${this.prefix}data/`
    this.#records = Buffer.from(this.#data)
  }

  /** The key whose existence blocks a write that may still be in flight (see `fence.ts`). */
  fence(id: string): Buffer {
    return Buffer.from(`${this.prefix}fence/${id}`)
  }

  get fences(): KeyRange {
    return this.#under(`${this.prefix}fence/`)
  }

  /** The ranges of the other keys under the same parent: for the prefix `isthmus/west/`, the other keys that begin with `isthmus/`. */
  get beside(): KeyRange[] {
    const parent = this.prefix.slice(0, this.prefix.lastIndexOf('/', this.prefix.length - 2) + 1)
    if (parent === '') return []
    const all = this.#under(parent)
    return [
      { key: all.key, rangeEnd: this.everything.key },
      { key: this.everything.rangeEnd, rangeEnd: all.rangeEnd },
    ]
  }

  /** Returns the prefix of the sibling store that a key belongs to. */
  prefixOf(key: Buffer): string {
    const parts = this.prefix.split('/').length - 1
    return key.toString().split('/').slice(0, parts).join('/') + '/'
  }

  record(key: string): Buffer {
    return Buffer.from(this.#data + key)
  }

  records(prefix: string): KeyRange {
    return this.#under(this.#data + prefix)
  }

  /** The name of a record, or undefined for one of the store's own keys. */
  nameOf(key: Buffer): string | undefined {
    const length = this.#records.length
    return key.length >= length && key.compare(this.#records, 0, length, 0, length) === 0 ? key.toString('utf8', length) : undefined
  }

  #under(prefix: string): KeyRange {
    const { start, end } = rangeOf(Buffer.from(prefix))
    return { key: start!, rangeEnd: end! }
  }
}
