/**
 * The names under which a browser opens imported ports. Browsers resolve `*.localhost` themselves, and treat `PEER.localhost` as a site, so
 * each partner has its own cookies.
 */

/** The partners of one host. */
export interface PartnerSites {
  /** The peers that have an imported port, or had one. A browser may still have their cookies. */
  peers: ReadonlySet<string>
  /** The peers by the number of their imported port. Ports on different addresses may have the same number. */
  ports: ReadonlyMap<number, readonly string[]>
  /** Returns the peer that an imported host or a mesh name leads to. */
  peerOfName(name: string): string | undefined
}

/** The bind addresses with which a port is reached under the name `localhost`. */
export const localhostAddresses = new Set(['127.0.0.1', '::1', '0.0.0.0', '::'])

/** A partner chooses the names of its services, so only a single DNS label may become part of a host name. */
export function isHostLabel(service: string): boolean {
  return /^[\w-]{1,63}$/.test(service)
}

/** Returns undefined if a browser cannot use the port. */
export function siteUrl(
  { service, peer, protocol }: { service: string; peer: string; protocol: string | undefined },
  { address, port }: { address: string; port: number },
): string | undefined {
  const isUsable = (protocol === 'http' || protocol === 'http2') && localhostAddresses.has(address) && port > 0 && isHostLabel(service)
  return isUsable && peer !== '' ? `http://${service}.${peer}.localhost:${port}`.toLowerCase() : undefined
}

/** Returns the label before `.localhost`, which names the peer if the host is of a partner's site. `host` may have a port. */
export function siteLabel(host: string): string | undefined {
  return /(?:^|\.)([^.]{1,63})\.localhost\.?(?::\d*)?$/i.exec(host)?.[1]!.toLowerCase()
}
