/**
 * Finds the other ways in which an app may understand a request. Servers and frameworks let a header replace the method or the path, and
 * WebDAV and S3 name a second resource in one. docs/intentions.md lists who reads each header.
 */
import type { HttpFacts } from './http-facts.ts'
import { decodeEscapes, judgePath } from './path.ts'

/** The parts of a request that a caller's permissions limit. */
export interface Limited {
  methods: boolean
  paths: boolean
}

export interface Reading {
  method: string
  path: string
}

/** A `prefix` is cut from the start of the path. A `destination` counts only for MOVE and COPY. A `source` is read. */
type Effect = 'method' | 'path' | 'prefix' | 'destination' | 'source'

interface Override {
  name: string
  effect: Effect
  value: string
}

export const overrideEffects: ReadonlyMap<string, Effect> = new Map<string, Effect>([
  ['x-http-method-override', 'method'],
  ['x-http-method', 'method'],
  ['x-method-override', 'method'],
  ['x-original-url', 'path'],
  ['x-rewrite-url', 'path'],
  ['path-info', 'path'],
  ['script-name', 'prefix'],
  ['x-script-name', 'prefix'],
  ['x-forwarded-prefix', 'prefix'],
  ['destination', 'destination'],
  ['x-amz-copy-source', 'source'],
])
const overrideName = new RegExp(`^(?:${[...overrideEffects.keys()].join('|').replaceAll('-', '[-_.]')})$`)
const none: readonly Reading[] = []

/** Matches the start of an absolute URL only if all parsers end its authority at the same place. */
const urlStart = /^https?:\/\/(?:[\w.~:@[\]-]|%40)+(?=\/|$)/i

/** Returns the readings of a request besides the one as sent, or undefined if apps could disagree about an override. */
export function otherReadings(request: HttpFacts, limited: Limited): readonly Reading[] | undefined {
  const overrides = overridesOf(request)
  if (overrides.length === 0) return none
  // An app may use the first of repeated values, or the last, or join them to a new one.
  if (new Set(overrides.map(each => each.name)).size < overrides.length) return undefined
  const valuesOf = (wanted: Effect) => overrides.flatMap(({ effect, value }) => (effect === wanted ? value : []))
  const methods = [request.method, ...valuesOf('method').map(each => each.toUpperCase())]
  if (!methods.slice(1).every(each => /^[A-Z_-]+$/.test(each))) return undefined
  const moves = methods.filter(each => /^(?:move|copy)$/i.test(each))
  const sources = valuesOf('source').map(each => `/${each.replace(/^\//, '')}`)
  const readings = [
    ...combined(limited.methods ? methods : [request.method], [request.path]).slice(1),
    ...(limited.paths
      ? [
          ...combined(
            methods,
            valuesOf('path').map(url => pathsOf(url)[0]!),
          ),
          ...combined(methods, withoutPrefixes(request.path, overrides)),
          ...combined(moves, valuesOf('destination').flatMap(pathsOf)),
        ]
      : []),
    ...combined(['GET'], sources.flatMap(pathsOf)),
  ]
  return readings.every(({ path }) => path !== '') ? readings : undefined
}

/** True for a header with which a request for one path could reach another. */
export function namesOtherPath(name: string): boolean {
  return (overrideEffects.get(usualName(name)) ?? 'method') !== 'method'
}

/** The same headers for a proxy that removes them by name, with hyphens and with underscores. */
export function otherPathHeaders(): string[] {
  return [...new Set([...overrideEffects.keys()].filter(namesOtherPath).flatMap(name => [name, name.replaceAll('-', '_')]))]
}

/** CGI and its successors give `X_Original_URL` and `X-Original-URL` the same name, and PHP also `X.Original.URL`. */
function usualName(name: string): string {
  return name.replace(/[_.]/g, '-')
}

function overridesOf({ headers, path, target = path }: HttpFacts): Override[] {
  const found: Override[] = []
  for (let i = 0; i < headers.length; i += 2) {
    if (!overrideName.test(headers[i]!) || !headers[i + 1]) continue
    const name = usualName(headers[i]!)
    found.push({ name, effect: overrideEffects.get(name)!, value: headers[i + 1]! })
  }
  if (target.length === path.length || !/method|%/.test(target)) return found
  for (const [name, value] of new URLSearchParams(target.slice(path.length).replaceAll(';', '&')))
    if (value && /^ *[_.]method(?:$|[[\0])/.test(name)) found.push({ name: '_method', effect: 'method', value })
  return found
}

/**
 * Returns the paths that a URL or an absolute path may mean: some servers end it at `?`, and others take that for part of a file name. An
 * empty path stands for an ambiguous value. URL parsers drop tabs, and read `//` or `/\` as the start of a host.
 */
function pathsOf(url: string): string[] {
  const path = url.replace(urlStart, '') || '/'
  if (!/^\/(?![/\\])/.test(path) || /[\t\r\n]/.test(decodeEscapes(path))) return ['']
  return [...new Set([path.split('?')[0]!, path])]
}

/** gunicorn cuts the path as sent, and some of its versions do so wherever they find `SCRIPT_NAME` in it. Middleware cuts another form. */
function withoutPrefixes(path: string, overrides: readonly Override[]): string[] {
  return overrides.flatMap(({ name, effect, value }) => {
    const prefix = effect === 'prefix' && value.replace(/\/$/, '')
    if (!prefix) return []
    return [...new Set<string>([path, decodeEscapes(path), ...Object.values(judgePath(path) ?? {})])].flatMap(form =>
      [...new Set([prefix, value])].flatMap(each => {
        const at = form.indexOf(each)
        return at === 0 || (at > 0 && name === 'script-name') ? form.slice(at + each.length).replace(/^\/?/, '/') : []
      }),
    )
  })
}

function combined(methods: readonly string[], paths: readonly string[]): Reading[] {
  return methods.flatMap(method => paths.map(path => ({ method, path })))
}
