/** Finds the changes of a config entry that open access by a setting or a limit, which a comparison of calls does not reveal. */
import type { ConfigEntry } from '../config/config-entry.ts'
import { burstOf, limitOfPeer, type PeerLimit } from '../config/quotas.ts'
import { pathText } from '../sharing/shares.ts'

/** Both versions must be of the same entry. */
export function loosensSettings(before: ConfigEntry, after: ConfigEntry): boolean {
  const [permitted, permits] = [before, after].map(each => new Set(permitsOf(each).map(permit => JSON.stringify(permit))))
  const peers = [before, after].flatMap(each => (each.kind === 'mesh' ? (each.peerLimits ?? []).map(({ peer }) => peer) : []))
  const limits = limitsOf(after, peers)
  return (
    !permits!.isSubsetOf(permitted!) ||
    widensAudiences(before, after) ||
    [...limitsOf(before, peers)].some(([name, former]) => boundsOf(limits.get(name)).some((bound, at) => bound > boundsOf(former)[at]!))
  )
}

/** Returns a value for each setting that permits something. A value that the former version lacks opens access. */
function permitsOf(entry: ConfigEntry): unknown[] {
  const named = (flags: Record<string, unknown>) => Object.keys(flags).filter(name => flags[name])
  if (entry.kind === 'mesh')
    return named({
      outsideDestinations: !entry.transparentProxy.meshDestinationsOnly,
      permissiveMode: entry.allowEnablingPermissiveMutualTls,
      terms: !entry.hideTermsFromPeers,
    })
  if (entry.kind === 'jwt-provider') {
    const { local, remote } = entry.jsonWebKeySet ?? {}
    return [[entry.issuer, local?.jwks, local?.filename, remote?.uri]]
  }
  if (entry.kind === 'imported-services')
    return [entry.services, entry.allPeers ?? []].flatMap((items, list) =>
      items.flatMap(({ name, allowedOrigins = [] }) => allowedOrigins.map(origin => [list, name, origin])),
    )
  if (entry.kind !== 'service-defaults' && entry.kind !== 'proxy-defaults') return []
  // A service without a mode of its own gets that of proxy-defaults, which may be permissive.
  const inheritsMode = entry.kind === 'service-defaults' && entry.mutualTlsMode !== 'strict'
  const destination = entry.kind === 'service-defaults' ? entry.destination : undefined
  return [
    ...named({ inheritsMode, plainText: entry.mutualTlsMode === 'permissive', checks: entry.expose.checks }),
    ...(entry.expose.paths ?? []).map(each => [each.listenerPort, each.path, each.localPathPort]),
    ...(destination?.addresses ?? []).map(address => [address, destination?.port]),
  ]
}

/** A provider without audiences accepts all of them. */
function widensAudiences(before: ConfigEntry, after: ConfigEntry): boolean {
  if (before.kind !== 'jwt-provider' || after.kind !== before.kind || !before.audiences?.length) return false
  return !after.audiences?.length || !new Set(after.audiences).isSubsetOf(new Set(before.audiences))
}

function limitsOf(entry: ConfigEntry, peers: readonly string[]): Map<string, Partial<PeerLimit> | undefined> {
  if (entry.kind === 'mesh') return new Map(peers.map(peer => [peer, limitOfPeer(entry.peerLimits, peer)]))
  if (entry.kind === 'proxy-defaults') return new Map([['', { maxConnections: Number(entry.config?.['max_inbound_connections']) }]])
  if (entry.kind !== 'service-defaults') return new Map()
  const { routes = [], ...rate } = entry.rateLimits?.instanceLevel ?? {}
  return new Map<string, Partial<PeerLimit>>([
    ['', { ...rate, maxConnections: entry.maxInboundConnections }],
    ...routes.map(each => [`route ${pathText(each)}`, each] as const),
  ])
}

function boundsOf(limit: Partial<PeerLimit> = {}): number[] {
  const { requestsPerSecond, maxConcurrentRequests, maxConnections, bytesPerSecond } = limit
  return [requestsPerSecond, burstOf(limit), maxConcurrentRequests, maxConnections, bytesPerSecond].map(each => each || Infinity)
}
