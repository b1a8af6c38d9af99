/**
 * Finds the first route that matches a request. Exact paths are looked up in a map and prefixes in a radix tree, so that routes with other paths cost
 * nothing. Only routes with a regex, `CaseInsensitive` or no path are tested one by one.
 */
import { compileHeader, compileRegex, matchesPath, never, type HeadersMatch } from '../match/header-match.ts'
import { byteString } from '../match/path.ts'
import { isPlainPath, lowerAscii, pathText } from '../match/text.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { compileQuery, type TargetMatch } from '../match/query-match.ts'
import type { RouteMatch } from '../config/routing-entry.ts'

/** No route matched. */
export const noRoute = -1

type Test = (facts: RouteFacts) => boolean

interface PrefixNode {
  /** The characters between the parent node and this one. */
  label: string
  /** Indexes of the routes whose prefix ends at this node, in order. */
  routes: number[]
  children: Map<number, PrefixNode>
}

export class RouteTable {
  readonly #exact = new Map<string, number[]>()
  readonly #prefixes: PrefixNode = { label: '', routes: [], children: new Map() }
  readonly #others: number[] = []
  /** Conditions of each route besides an indexed path; undefined if there are none. */
  readonly #tests: (Test | undefined)[] = []
  /** True if some route's path is not plain ASCII, so that request paths must be decoded before the lookup. */
  readonly #readsText: boolean

  /** `problems` receives routes that cannot be compiled; they match nothing. */
  constructor(matches: readonly (RouteMatch | undefined)[], problems: string[]) {
    this.#readsText = matches.some(match => !isPlainPath(match?.pathExact || match?.pathPrefix || ''))
    for (const [i, match] of matches.entries()) {
      const test = compileTest(match ?? {})
      if (test === never) {
        problems.push(`route ${i} is invalid and matches no request`)
        this.#tests.push(undefined)
        continue
      }
      this.#tests.push(test)
      this.#index(match ?? {}, i)
    }
  }

  /** The index of the first route that matches, or `noRoute`. */
  match(facts: RouteFacts): number {
    const path = this.#readsText ? pathText(facts.path) : facts.path
    const exact = this.#exact.get(path)
    let best = exact === undefined ? Infinity : this.#first(exact, Infinity, facts)
    let at = 0
    for (let node: PrefixNode | undefined = this.#prefixes; node !== undefined && path.startsWith(node.label, at);) {
      at += node.label.length
      if (node.routes.length > 0) best = this.#first(node.routes, best, facts)
      node = node.children.get(path.charCodeAt(at))
    }
    if (this.#others.length > 0) best = this.#first(this.#others, best, facts)
    return best === Infinity ? noRoute : best
  }

  /** The first matching route of the list that comes before `best`; otherwise `best`. */
  #first(list: readonly number[], best: number, facts: RouteFacts): number {
    for (let i = 0; i < list.length; i++) {
      const route = list[i]!
      if (route >= best) break
      const test = this.#tests[route]
      if (test === undefined || test(facts)) return route
    }
    return best
  }

  #index({ pathExact, pathPrefix, caseInsensitive }: RouteMatch, route: number): void {
    if (caseInsensitive) this.#others.push(route)
    else if (pathExact) {
      const path = pathText(byteString(pathExact))
      const known = this.#exact.get(path)
      if (known) known.push(route)
      else this.#exact.set(path, [route])
    } else if (pathPrefix) nodeOf(this.#prefixes, pathText(byteString(pathPrefix))).routes.push(route)
    else this.#others.push(route)
  }
}

/** Finds or creates the node at the end of `prefix`. */
function nodeOf(root: PrefixNode, prefix: string): PrefixNode {
  let node = root
  for (let at = 0; at < prefix.length;) {
    const child = node.children.get(prefix.charCodeAt(at))
    if (child === undefined) {
      const made: PrefixNode = { label: prefix.slice(at), routes: [], children: new Map() }
      node.children.set(prefix.charCodeAt(at), made)
      return made
    }
    let shared = 1
    while (shared < child.label.length && child.label[shared] === prefix[at + shared]) shared += 1
    if (shared < child.label.length) {
      const upper: PrefixNode = {
        label: child.label.slice(0, shared),
        routes: [],
        children: new Map([[child.label.charCodeAt(shared), child]]),
      }
      child.label = child.label.slice(shared)
      node.children.set(upper.label.charCodeAt(0), upper)
      node = upper
    } else node = child
    at += shared
  }
  return node
}

function compileTest(match: RouteMatch): Test | undefined | typeof never {
  const methods = match.methods?.length ? new Set(match.methods.map(method => method.toUpperCase())) : undefined
  const headers = (match.header ?? []).map(compileHeader)
  const queries = (match.queryParam ?? []).map(compileQuery)
  const regex = match.pathRegex ? compileRegex(match.pathRegex) : undefined
  if (headers.includes(never) || queries.includes(never) || (match.pathRegex && regex === undefined)) return never
  const lowerPath = match.caseInsensitive ? lowerAscii(pathText(byteString(match.pathExact || match.pathPrefix || ''))) : ''
  if (lowerPath === '' && methods === undefined && headers.length === 0 && queries.length === 0 && regex === undefined) return undefined
  return facts => {
    if (methods !== undefined && !methods.has(facts.method)) return false
    if (lowerPath !== '') {
      const path = lowerAscii(pathText(facts.path))
      if (match.pathExact ? path !== lowerPath : !path.startsWith(lowerPath)) return false
    }
    if (regex !== undefined && !matchesPath(regex, facts.path, pathText(facts.path))) return false
    for (const header of headers as HeadersMatch[]) if (!header(facts.headers, facts.authority)) return false
    for (const query of queries as TargetMatch[]) if (!query(facts.target)) return false
    return true
  }
}
