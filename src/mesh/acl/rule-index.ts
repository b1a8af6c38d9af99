/**
 * Finds the rule for a name among the rules of one resource: the rule for the exact name, else the rule for the longest prefix. Prefixes
 * are sorted, and each has the index of the next shorter one, so that a lookup is one binary search and a few steps.
 */
import { compareText } from '../../lib/collections/order.ts'
import type { Access, AccessLevel } from './authorizer.ts'

const ranks: Record<AccessLevel, number> = { deny: 0, read: 1, list: 2, write: 3 }

/** Chooses between two levels for the same name: `deny` wins, else the wider one. */
export function mergedLevel(a: AccessLevel | undefined, b: AccessLevel): AccessLevel {
  if (a === undefined) return b
  if (a === 'deny' || b === 'deny') return 'deny'
  return ranks[a] >= ranks[b] ? a : b
}

export function grants(level: AccessLevel, access: Access): boolean {
  return ranks[level] >= ranks[access]
}

export class RuleIndex {
  readonly #exact: ReadonlyMap<string, AccessLevel>
  readonly #names: readonly string[]
  readonly #prefixes: readonly string[]
  readonly #levels: readonly AccessLevel[]
  /** For each prefix, the index of the longest other prefix that it starts with; -1 if there is none. */
  readonly #parents: readonly number[]
  /** Cached results for all names and for any name, which lists need often. */
  readonly #answers = new Map<string, boolean | undefined>()

  constructor(exact: ReadonlyMap<string, AccessLevel>, prefixes: ReadonlyMap<string, AccessLevel>) {
    this.#exact = exact
    this.#names = [...exact.keys()].sort(compareText)
    this.#prefixes = [...prefixes.keys()].sort(compareText)
    this.#levels = this.#prefixes.map(prefix => prefixes.get(prefix)!)
    const parents: number[] = []
    for (const [i, prefix] of this.#prefixes.entries()) {
      let parent = i - 1
      while (parent >= 0 && !prefix.startsWith(this.#prefixes[parent]!)) parent = parents[parent]!
      parents.push(parent)
    }
    this.#parents = parents
  }

  /** Undefined if no rule matches the name. */
  level(name: string): AccessLevel | undefined {
    return this.#exact.get(name) ?? this.#byPrefix(name)
  }

  /** Whether access is granted to every name that begins with `prefix`. Undefined if no rule denies it and the default policy decides. */
  all(access: Access, prefix: string): boolean | undefined {
    if (prefix !== '') return this.#all(access, prefix)
    return this.#answer(`all ${access}`, () => this.#all(access, ''))
  }

  /** Whether access is granted to at least one name. Undefined if the default policy decides. */
  any(access: Access): boolean | undefined {
    return this.#answer(`any ${access}`, () => {
      if ([...this.#exact.values(), ...this.#levels].some(level => grants(level, access))) return true
      return this.#prefixes[0] === '' ? false : undefined
    })
  }

  within(prefix: string): { name: string; isPrefix: boolean }[] {
    const longer = this.#prefixes.filter(name => name !== prefix).map(name => ({ name, isPrefix: true }))
    return [...longer, ...this.#names.map(name => ({ name, isPrefix: false }))].filter(({ name }) => name.startsWith(prefix))
  }

  #answer(question: string, find: () => boolean | undefined): boolean | undefined {
    if (!this.#answers.has(question)) this.#answers.set(question, find())
    return this.#answers.get(question)
  }

  #byPrefix(name: string): AccessLevel | undefined {
    // Start at the last prefix that sorts at or before the name. The longest matching prefix is that one or one of its parents.
    let at = after(this.#prefixes, name) - 1
    while (at >= 0 && !name.startsWith(this.#prefixes[at]!)) at = this.#parents[at]!
    return at < 0 ? undefined : this.#levels[at]
  }

  #all(access: Access, prefix: string): boolean | undefined {
    const around = this.#byPrefix(prefix)
    if (around !== undefined && !grants(around, access)) return false
    for (let i = before(this.#prefixes, prefix); i < this.#prefixes.length && this.#prefixes[i]!.startsWith(prefix); i += 1) {
      if (!grants(this.#levels[i]!, access)) return false
    }
    for (let i = before(this.#names, prefix); i < this.#names.length && this.#names[i]!.startsWith(prefix); i += 1) {
      if (!grants(this.#exact.get(this.#names[i]!)!, access)) return false
    }
    return around === undefined ? undefined : true
  }
}

/** Counts the sorted `texts` that are less than or equal to `text`. */
function after(texts: readonly string[], text: string): number {
  let [low, high] = [0, texts.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (texts[middle]! <= text) low = middle + 1
    else high = middle
  }
  return low
}

/** Counts the sorted `texts` that are less than `text`. */
function before(texts: readonly string[], text: string): number {
  let [low, high] = [0, texts.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (texts[middle]! < text) low = middle + 1
    else high = middle
  }
  return low
}
