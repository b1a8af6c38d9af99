/**
 * A caller chooses one of a peer's instances by offering its key as a further ALPN protocol, which no server selects. The server name stays
 * the same, so sidecars apply the rules of the same called name, and every hop that does not know keys routes the connection as any other.
 */
import { instanceKeyPattern } from '../../mesh/catalog/keyed-instances.ts'

const prefix = 'isthmus-instance/'

/** Offer this protocol last, because a sidecar that knows none of the offered protocols selects the first. */
export function instanceProtocol(key: string): string {
  return prefix + key
}

/** Returns the instance key among the ALPN protocols of a ClientHello, if it has a valid one. */
export function instanceKeyIn(protocols: readonly string[]): string | undefined {
  const key = protocols.find(each => each.startsWith(prefix))?.slice(prefix.length)
  return key !== undefined && instanceKeyPattern.test(key) ? key : undefined
}
