/** Turns a YAML document into plain values, in a time that is bounded by its size. */
import type { Document, Node } from 'yaml'
import { loadYaml } from './yaml-on-demand.ts'

const limits = {
  /** Anchors count too, because the library searches all earlier ones of both kinds to resolve an alias. */
  aliases: 5000,
  /** The size with all aliases expanded: the length of each text, plus `nodeSize` for each value. */
  expandedSize: 4 * 1024 * 1024,
  nodeSize: 16,
} as const

/**
 * `document` must have been parsed with the failsafe schema and without `uniqueKeys`, whose time is quadratic. `null` and `~` become empty
 * values, so that they never count as a name or as an absent key.
 */
export function valuesOf(document: Document, mistake: (offset: number, message: string) => Error): unknown {
  const { isAlias, isMap, isNode, isScalar, isSeq } = loadYaml()
  const anchorSizes = new Map<string, number>()
  let aliases = 0

  const contentSize = (node: Node): number => {
    const refusal = (message: string, at = node) => mistake(at.range![0], message)
    if (isAlias(node)) {
      const size = anchorSizes.get(node.source)
      if (size === undefined) throw refusal('put quotes around a value that begins with *, or define that anchor before it')
      return size
    }
    if (isScalar(node)) {
      if (node.type === 'PLAIN' && /^(?:~|null|Null|NULL)$/.test(node.source!)) node.value = ''
      return node.source?.length ?? 0
    }
    if (isSeq(node)) return node.items.reduce((sum: number, item) => sum + sizeOf(item), 0)
    if (!isMap(node)) return 0
    const keys = new Set<unknown>()
    return node.items.reduce((sum, { key, value }) => {
      if (!isScalar(key)) throw refusal('write a key as plain text', isNode(key) ? key : node)
      if (keys.has(key.value)) throw refusal(`keys must be unique, and ${JSON.stringify(key.source)} is repeated`, key)
      keys.add(key.value)
      return sum + sizeOf(key) + sizeOf(value)
    }, 0)
  }

  const sizeOf = (node: unknown): number => {
    if (!isNode(node)) return 0
    if ((node.anchor || isAlias(node)) && ++aliases > limits.aliases)
      throw mistake(node.range![0], `write at most ${limits.aliases} aliases and anchors`)
    // An alias inside its own anchor would never end.
    if (node.anchor) anchorSizes.set(node.anchor, Infinity)
    const size = limits.nodeSize + contentSize(node)
    if (size > limits.expandedSize)
      throw mistake(node.range![0], `with its aliases expanded, this exceeds ${limits.expandedSize / 1024 / 1024} MiB; use fewer of them`)
    if (node.anchor) anchorSizes.set(node.anchor, size)
    return size
  }

  sizeOf(document.contents)
  return document.toJS({ maxAliasCount: -1 })
}
