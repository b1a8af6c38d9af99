/**
 * Serializes the lines of a snapshot. Proxies drop members that they do not know, so a resource that earlier releases would misread is sent in two
 * forms: `current` as it is, and `value` in their terms.
 */
import { maxTimerMs } from '../lib/duration.ts'
import { byteString } from '../mesh/match/path.ts'
import { literalPattern, pathText } from '../mesh/match/text.ts'
import type { ChainNode } from '../mesh/routing/discovery-chain.ts'
import type { SnapshotLine } from '../mesh/snapshot/snapshot.ts'
import { refusedPeerSuffix, snapshotLineLimits } from './snapshot-reader.ts'

type Route = NonNullable<ChainNode['routes']>[number]

/** These describe other services, which can make them as large as they like. A proxy that lacks one only fails the calls to that service. */
const ofOtherServices = new Set<SnapshotLine['kind']>(['endpoints', 'upstream', 'chain', 'name', 'exported', 'internal'])

/** Returns whole lines. A resource of another service that a proxy cannot read is left out: the proxy would refuse its intentions with it. */
export function snapshotText(line: SnapshotLine): string {
  const text = lineText(line)
  if (line.kind === 'sync' || !ofOtherServices.has(line.kind)) return `${text}\n`
  if (line.name.length > snapshotLineLimits.nameLength) return ''
  return `${Buffer.byteLength(text) < snapshotLineLimits.length ? text : JSON.stringify({ ...line, version: '', value: null })}\n`
}

function lineText(line: SnapshotLine): string {
  // An earlier release only drains the connections to an upstream without endpoints. It closes them if it has no roots for the peer.
  // `current` is of no use here, because the last release without imports reads it.
  if (line.kind === 'upstream' && line.value?.refusedCaller !== undefined)
    return JSON.stringify({ ...line, value: { ...line.value, peer: line.value.peer + refusedPeerSuffix } })
  const text = JSON.stringify(line)
  if ((line.kind !== 'chain' && line.kind !== 'listener') || !/"caseInsensitive":true|TimeoutMs":-/.test(text)) return text
  return JSON.stringify({ ...(JSON.parse(text, inEarlierTerms) as object), current: line.value })
}

function inEarlierTerms(key: string, value: unknown): unknown {
  if (key.endsWith('TimeoutMs') && typeof value === 'number' && value < 0) return maxTimerMs
  return key === 'routes' && Array.isArray(value) ? (value as Route[]).flatMap(withRegexPath) : value
}

/** A regex cannot have a prefix rewritten. Such a route serves its own spelling, and requests in another case fail instead of taking a later route. */
function withRegexPath(route: Route): Route[] {
  const { definition } = route
  const { caseInsensitive, pathExact, pathPrefix, ...rest } = definition.match?.http ?? {}
  const path = pathExact || pathPrefix
  if (!caseInsensitive || !path) return [route]
  const matching = (paths: object): Route => ({ ...route, definition: { ...definition, match: { http: { ...rest, ...paths } } } })
  const anyCase = matching({ pathRegex: literalPattern(pathText(byteString(path)), true) + (pathExact ? '' : '.*') })
  if (!definition.destination?.prefixRewrite) return [anyCase]
  return [matching({ pathExact, pathPrefix }), { ...anyCase, nextNode: 'CaseInsensitive with PrefixRewrite (update this proxy)' }]
}
