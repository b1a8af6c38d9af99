/**
 * Warns of timeouts that do not do what their author expects: a bare number, which counts nanoseconds, and a timeout that another one
 * overrides.
 */
import { formatDuration } from '../../lib/duration.ts'
import { listed } from '../../lib/text/listed.ts'
import { isSameName } from '../names/service-name.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { defaultRequestTimeoutMs, plannedTimeout, type Route, type ServiceRouter } from '../config/routing-entry.ts'

interface Timeouts {
  connectTimeoutMs?: number | undefined
  requestTimeoutMs?: number | undefined
  idleTimeoutMs?: number | undefined
  perTryTimeoutMs?: number | undefined
}

const names = {
  connectTimeoutMs: 'ConnectTimeout',
  requestTimeoutMs: 'RequestTimeout',
  idleTimeoutMs: 'IdleTimeout',
  perTryTimeoutMs: 'PerTryTimeout',
} as const

/** One note for each kind of timeout that is under 1 ms somewhere in the entry. */
export function shortTimeoutNotes(entry: ConfigEntry): string[] {
  const all = timeoutsOf(entry)
  return (Object.keys(names) as (keyof Timeouts)[]).flatMap(key =>
    all.some(({ [key]: ms = 0 }) => ms > 0 && ms < 1)
      ? [`${names[key]} is under 1 ms: a number means nanoseconds, so write a string with a unit, such as "3s"`]
      : [],
  )
}

/** Warns of the first route whose request times out before its first attempt can. */
export function perTryTimeoutNotes({ routes = [] }: ServiceRouter): string[] {
  const index = routes.findIndex(({ destination: { perTryTimeoutMs = 0, requestTimeoutMs } = {} }) => {
    const limitMs = plannedTimeout(requestTimeoutMs) ?? defaultRequestTimeoutMs
    return limitMs > 0 && perTryTimeoutMs >= limitMs
  })
  if (index < 0) return []
  return [
    `PerTryTimeout of Routes[${index}] changes nothing, because it is not shorter than RequestTimeout, which limits all attempts ` +
      `together and is ${defaultRequestTimeoutMs / 1000}s by default: raise RequestTimeout`,
  ]
}

/** The timeouts of a resolver, or of each route of a router or an http-route. */
export function timeoutsOf(entry: ConfigEntry): Timeouts[] {
  if (entry.kind === 'service-resolver') return [entry]
  if (entry.kind === 'service-router') return (entry.routes ?? []).flatMap(({ destination }) => destination ?? [])
  if (entry.kind !== 'http-route') return []
  return (entry.rules ?? []).flatMap(rule => [rule, ...rule.services].flatMap(({ filters }) => filters.timeoutFilter ?? []))
}

/** Returns the warnings for writing a resolver, a router or a splitter. `stored` returns the existing config entries. */
export function resolverTimeoutNotes(entry: ConfigEntry, stored: () => readonly ConfigEntry[]): string[] {
  if (entry.kind !== 'service-resolver' && entry.kind !== 'service-router' && entry.kind !== 'service-splitter') return []
  const all = [entry, ...stored().filter(each => each.kind !== entry.kind && 'name' in each && isSameName(each.name, entry.name))]
  const router = all.find(each => each.kind === 'service-router')
  const cause = router ?? all.find(each => each.kind === 'service-splitter')
  const timeoutMs = all.find(each => each.kind === 'service-resolver')?.requestTimeoutMs
  if (cause === undefined || !timeoutMs) return []
  const routes = router?.routes ?? []
  const setting = `RequestTimeout = "${formatDuration(timeoutMs)}"`
  const catchAll = `{ Destination = { ${setting} } }`
  const unlimited = routes.flatMap(({ destination }, i) => (isUnlimited(destination, entry.name) ? `Routes[${i}]` : []))
  const remedies = [
    ...(unlimited.length > 0 ? [`in the Destination of ${listed(unlimited)}, add: ${setting}`] : []),
    ...(routes.some(matchesAll)
      ? []
      : [router ? `as the last route, add: ${catchAll}` : `write a service-router with: Routes = [${catchAll}]`]),
  ]
  const problem = `RequestTimeout of the service-resolver ${entry.name} changes nothing for its callers, because it has a ${cause.kind}`
  if (remedies.length > 0) return [`${problem}; ${remedies.join('; ')}`]
  // The routes have their own timeouts. Only a change of the resolver's timeout can still surprise.
  const isSame = routes.find(matchesAll)?.destination?.requestTimeoutMs === timeoutMs
  return entry.kind === 'service-resolver' && !isSame ? [`${problem}; in the Destination of its routes, set: ${setting}`] : []
}

/** True if a route leads to the service without a timeout of its own. */
function isUnlimited({ service, requestTimeoutMs }: Route['destination'] = {}, name: string): boolean {
  return !requestTimeoutMs && isSameName(service || name, name)
}

function matchesAll({ match }: Route): boolean {
  const { pathPrefix = '/', caseInsensitive: _, ...others } = match?.http ?? {}
  return pathPrefix === '/' && Object.values(others).every(each => !each?.length)
}
