/** A map that evicts the entry set longest ago. Host names come from peers, so caches keyed by them need a bound. */
const maxEntries = 4096

export class RecentMap<Value> extends Map<string, Value> {
  override set(key: string, value: Value): this {
    this.delete(key)
    if (this.size >= maxEntries) this.delete(this.keys().next().value!)
    return super.set(key, value)
  }
}
