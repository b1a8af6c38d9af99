/**
 * A caller asks a peer's gateway for a subset by offering its name as a further ALPN protocol, which no server selects. The request is part
 * of the handshake, so an app cannot make it, whichever proxy forwards its headers. A gateway that does not know the protocol ignores it.
 */
const prefix = 'isthmus-subset/'

/** Offer this protocol after a real one, because a sidecar that knows none of the offered protocols selects the first. */
export function subsetProtocol(subset: string): string {
  return prefix + subset
}

/** Returns the subset among the ALPN protocols of a ClientHello. It is untrusted, so only compare it with your own subsets. */
export function subsetIn(protocols: readonly string[]): string | undefined {
  return protocols.find(each => each.startsWith(prefix))?.slice(prefix.length) || undefined
}
