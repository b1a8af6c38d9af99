/**
 * The fields of snapshot resources that a proxy of an earlier release would misread, and how to rewrite each into a form that such a proxy
 * understands. Proxies drop the fields that they do not know, so add a row for each new field whose absence would allow or misroute a
 * request.
 */
import { maxTimerMs } from '../../lib/duration.ts'
import { byteString } from '../../mesh/match/path.ts'
import { literalPattern, pathText } from '../../mesh/match/text.ts'
import type { ChainNode } from '../../mesh/routing/discovery-chain.ts'
import type { ChainResource, ResourceKind, ResourceValue } from '../../mesh/snapshot/snapshot.ts'
import { refusedPeerSuffix } from './snapshot-reader.ts'

export interface Downgrade<Value> {
  /** The name of the field. It only documents the row. */
  field: string
  /** Runs for every resource of its kind that is sent, so it must be cheap. */
  isUsedBy(value: Value): boolean
  /** Returns a copy: the value is shared with the snapshots of other proxies. */
  inEarlierTerms(value: Value): Value
  /**
   * Set this if some release reads a resource's `current` form (snapshot-text.ts) but does not know the field. `current` is then omitted,
   * so all proxies get only the downgraded value.
   */
  omitsCurrent?: true
}

export const downgrades: { readonly [K in ResourceKind]?: readonly Downgrade<ResourceValue<K>>[] } = {
  upstream: [
    {
      // An earlier release only drains the connections to an upstream without endpoints. It closes them if it has no roots for the peer.
      field: 'refusedCaller',
      isUsedBy: upstream => upstream.refusedCaller !== undefined,
      inEarlierTerms: upstream => ({ ...upstream, peer: upstream.peer + refusedPeerSuffix }),
      omitsCurrent: true,
    },
  ],
  chain: [
    {
      field: 'negative timeouts',
      isUsedBy: ({ chain }) =>
        Object.values(chain.targets).some(hasNegativeTimeout) ||
        Object.values(chain.nodes).some(
          node => hasNegativeTimeout(node.resolver) || node.routes?.some(route => hasNegativeTimeout(route.definition.destination)),
        ),
      inEarlierTerms: withLongestTimeouts,
    },
    {
      field: 'caseInsensitive',
      isUsedBy: ({ chain }) =>
        Object.values(chain.nodes).some(node => node.routes?.some(route => route.definition.match?.http?.caseInsensitive)),
      inEarlierTerms: withRegexPaths,
    },
  ],
  listener: [
    {
      field: 'negative timeouts',
      isUsedBy: ({ hosts }) => hosts.some(host => host.rules.some(rule => rule.targets.some(target => hasNegativeTimeout(target.limits)))),
      inEarlierTerms: withLongestTimeouts,
    },
  ],
}

type Route = NonNullable<ChainNode['routes']>[number]

const timeoutKeys = ['connectTimeoutMs', 'requestTimeoutMs', 'idleTimeoutMs'] as const
type Timeouts = { [K in (typeof timeoutKeys)[number]]?: number | undefined }

function hasNegativeTimeout(timeouts: Timeouts | undefined): boolean {
  return timeoutKeys.some(key => (timeouts?.[key] ?? 0) < 0)
}

/** A negative timeout means "none". The closest value for an earlier release is the longest that a timer accepts. */
function withLongestTimeouts<Value>(value: Value): Value {
  const longest = (key: string, member: unknown) =>
    typeof member === 'number' && member < 0 && timeoutKeys.some(each => each === key) ? maxTimerMs : member
  return JSON.parse(JSON.stringify(value, longest)) as Value
}

function withRegexPaths(resource: ChainResource): ChainResource {
  const nodes = { ...resource.chain.nodes }
  for (const [name, node] of Object.entries(nodes)) if (node.routes) nodes[name] = { ...node, routes: node.routes.flatMap(withRegexPath) }
  return { ...resource, chain: { ...resource.chain, nodes } }
}

/**
 * Rewrites a case-insensitive path match as a regex. A regex match cannot have its prefix rewritten, so a route with PrefixRewrite serves
 * only its exact spelling, and requests in another case fail instead of taking a later route.
 */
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
