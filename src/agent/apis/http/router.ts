/**
 * Finds the route for a request target, or the reply that Consul gives without one. Paths match exactly, including case and trailing slash.
 */
import findMyWay from 'find-my-way'
import type { Method } from '../../../wire/api/api.ts'
import { httpLimits } from './limits.ts'
import type { Route } from './route.ts'

export type Routed =
  | { kind: 'route'; methods: ReadonlyMap<Method, Route>; allow: string; path: string; params: Record<string, string | undefined> }
  | { kind: 'answer'; status: number; headers: Record<string, string>; body: string }

/** A parsed request target (RFC 9112, section 3.2); undefined unless it is in origin-form or absolute-form. */
export interface Target {
  /** Still percent-encoded. */
  path: string
  query: string
  /** Absolute-form only: it replaces the Host header. */
  authority?: string
}

export function parseTarget(url: string): Target | undefined {
  const absolute = /^https?:\/\/([^/?#]*)(.*)$/i.exec(url)
  const rest = absolute ? absolute[2]! || '/' : url
  if (!rest.startsWith('/') || rest.includes('#')) return undefined
  const question = rest.indexOf('?')
  const target: Target = { path: question === -1 ? rest : rest.slice(0, question), query: question === -1 ? '' : rest.slice(question + 1) }
  if (absolute) target.authority = absolute[1]!
  return target
}

// As Go's unicode.IsPrint: letters, marks, numbers, punctuation, symbols and the one ASCII space.
const unprintable = /[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/u

type Tree = ReturnType<typeof findMyWay>

/** The second segment of a path: `kv` of `/v1/kv/a`. No route has a parameter there. */
function familyOf(path: string): string {
  return path.split('/', 3)[2] ?? ''
}

export class Router {
  /** Routes by the second path segment, then by path, then by method. */
  readonly #families = new Map<string, Map<string, Map<Method, Route>>>()
  /** Route trees by the second path segment. Each is built on first use, because find-my-way compiles several functions for each path. */
  readonly #trees = new Map<string, Tree>()

  constructor(routes: readonly Route[]) {
    for (const route of routes) {
      const family = familyOf(route.path)
      if (/[:*]/.test(family)) throw new Error(`a parameter in the second segment of ${route.path}`)
      const byPath = this.#families.get(family) ?? new Map<string, Map<Method, Route>>()
      const methods = byPath.get(route.path) ?? new Map<Method, Route>()
      if (methods.has(route.method)) throw new Error(`two routes for ${route.method} ${route.path}`)
      this.#families.set(family, byPath.set(route.path, methods.set(route.method, route)))
    }
  }

  route(method: string, target: Target): Routed {
    const path = decoded(target.path)
    if (path === undefined || unprintable.test(path)) return answer(400, '')
    const clean = cleaned(target.path)
    if (clean !== target.path) return redirect(method, clean + (target.query === '' ? '' : `?${target.query}`))
    const found = this.#treeOf(familyOf(path))?.find('GET', target.path)
    if (!found) return answer(404, unknownPath(path), { 'Content-Type': 'text/plain; charset=utf-8' })
    const methods = found.store as ReadonlyMap<Method, Route>
    return { kind: 'route', methods, allow: ['OPTIONS', ...methods.keys()].join(','), path, params: found.params }
  }

  #treeOf(family: string): Tree | undefined {
    const built = this.#trees.get(family)
    if (built) return built
    const byPath = this.#families.get(family)
    if (!byPath) return undefined
    const tree = findMyWay({ maxParamLength: httpLimits.pathBytes, caseSensitive: true, ignoreTrailingSlash: false })
    // One entry for each path: its methods decide between the handler, 405 and OPTIONS.
    for (const [path, methods] of byPath) tree.on('GET', path, () => undefined, methods)
    this.#trees.set(family, tree)
    return tree
  }
}

function decoded(path: string): string | undefined {
  try {
    return decodeURIComponent(path)
  } catch {
    return undefined
  }
}

/** Go's path.Clean for a rooted path, keeping a trailing slash; still percent-encoded. */
function cleaned(path: string): string {
  if (!/\/\.{0,2}(?:\/|$)/.test(path)) return path
  const parts: string[] = []
  for (const part of path.split('/')) {
    if (part === '..') parts.pop()
    else if (part !== '' && part !== '.') parts.push(part)
  }
  const slash = parts.length > 0 && /\/\.{0,2}$/.test(path) ? '/' : ''
  return `/${parts.join('/')}${slash}`
}

/** 307 makes clients repeat a PUT with its body. As in Go, only GET and HEAD get an HTML body; the link in it is escaped. */
function redirect(method: string, location: string): Routed {
  if (method !== 'GET' && method !== 'HEAD') return answer(307, '', { Location: location })
  const link = location.replaceAll('&', '&amp;').replaceAll('"', '&#34;').replaceAll('<', '&lt;').replaceAll('>', '&gt;')
  return answer(307, `<a href="${link}">Temporary Redirect</a>.\n\n`, { 'Content-Type': 'text/html; charset=utf-8', Location: location })
}

function unknownPath(path: string): string {
  return path.includes('/v1/')
    ? 'Invalid URL path: not a recognized HTTP API endpoint\n'
    : `Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n`
}

function answer(status: number, body: string, headers: Record<string, string> = {}): Routed {
  return { kind: 'answer', status, headers, body }
}
