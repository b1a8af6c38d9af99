/** A map of bounded size that evicts the least recently set entry. Use it for caches whose keys come from peers. */

export class RecentMap<Value> extends Map<string, Value> {
  readonly #maxEntries: number

  constructor(maxEntries = 4096) {
    super()
    this.#maxEntries = maxEntries
  }

  override set(key: string, value: Value): this {
    this.delete(key)
    if (this.size >= this.#maxEntries) this.delete(this.keys().next().value!)
    return super.set(key, value)
  }
}
