/**
 * Caches what is derived from a long list, for each block of its items. A later version of the list that has the same objects in a block
 * (json-versions.ts) gets the cached result, so an appended item costs one block instead of the whole list. Items must not be modified.
 */
import { isSameJson } from './same-json.ts'

const blockLength = 32

export class BlockCache<Item extends object, Result, Context = void> {
  readonly #derive: (block: Item[], context: Context) => Result
  /** Keyed by the first item of the block. */
  readonly #blocks = new WeakMap<Item, { items: Item[]; context: Context; result: Result }>()

  constructor(derive: (block: Item[], context: Context) => Result) {
    this.#derive = derive
  }

  /** Returns the result for each block, in order. A result that was derived with another `context` is not reused. */
  of(list: readonly Item[], context: Context): Result[] {
    const results: Result[] = []
    for (let start = 0; start < list.length; start += blockLength) {
      const items = list.slice(start, start + blockLength)
      let block = this.#blocks.get(items[0]!)
      if (!block || !isSameJson(block.items, items) || !isSameJson(block.context, context)) {
        // After a removal, the blocks begin at other items. Drop the former ones, or each item could come to hold a block.
        for (const item of items) this.#blocks.delete(item)
        this.#blocks.set(items[0]!, (block = { items, context, result: this.#derive(items, context) }))
      }
      // Equal items may be other objects, which are slower to compare.
      block.items = items
      results.push(block.result)
    }
    return results
  }
}

const encoder = new TextEncoder()
/** The items of a block as JSON, each after a comma. */
const encodedBlocks = new BlockCache(block => encoder.encode(`,${JSON.stringify(block).slice(1, -1)}`))

/** Encodes a value as JSON in UTF-8, and caches the bytes of the members that are long lists of objects. */
export function encodeCached(value: object): Uint8Array {
  if (Array.isArray(value) || !Object.values(value).some(isLongList)) return encoder.encode(JSON.stringify(value))
  const members = Object.entries(value).filter(([, member]) => member !== undefined)
  const pieces = members.flatMap(([name, member], at) => {
    const key = `${at === 0 ? '{' : ','}${JSON.stringify(name)}:`
    if (!isLongList(member)) return Buffer.from(key + JSON.stringify(member))
    const [first, ...others] = encodedBlocks.of(member)
    return [Buffer.from(`${key}[`), first!.subarray(1), ...others, Buffer.from(']')]
  })
  return Buffer.concat([...pieces, Buffer.from('}')])
}

function isLongList(value: unknown): value is object[] {
  return Array.isArray(value) && value.length > blockLength && typeof value[0] === 'object'
}
