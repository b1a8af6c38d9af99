/** A map that evicts the entry set longest ago. Caches whose keys come from peers need a bound. */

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
