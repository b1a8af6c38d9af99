/** Groups items by a key, in their order. `Map.groupBy` needs Node 21. */

export function groupBy<Item>(items: readonly Item[], keyOf: (item: Item) => string): Map<string, Item[]> {
  const groups = new Map(items.map(each => [keyOf(each), [] as Item[]]))
  for (const each of items) groups.get(keyOf(each))!.push(each)
  return groups
}
