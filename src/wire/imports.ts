/** The response of GET /v1/isthmus/imports: for each service of a peer and each local caller, what this cluster allows and what the peer does. */

export const importsPath = '/v1/isthmus/imports'

/** Names and `Access` may come from a peer: show them as text. */
export interface ImportRow {
  /** Ends in `*` for an import that matches no service yet. */
  Service: string
  /** `*` for an import that applies to all peers without an entry. */
  Peer: string
  /** `*` for all callers without a row of their own. Empty for an import without callers. */
  Caller: string
  /** `listed`: an import names this service and caller; `wildcard`: a wider one allows the call; `open`: no entry applies to the peer; `refused`: one does, and does not list the caller. */
  Consent: 'listed' | 'wildcard' | 'open' | 'refused'
  Hosts: string[]
  /** `none`: the peer does not share the service with this caller. `unknown`: it exports the service and sends no terms, or is not connected yet. */
  Share: 'active' | 'expired' | 'withdrawn' | 'none' | 'unknown'
  /** The active share is one with all services of this cluster. The peer may still deny this caller. */
  IsForAll?: boolean
  /** The allowed requests of an active share: `all`, or methods and paths. */
  Access: string
  /** The caller's quota at each instance of the service. */
  Limits: string
  /** The peer's limits for all callers of this cluster together. */
  PeerLimits: string
  /** RFC 3339: when an active share expires, or when it ended. Empty for never. */
  EndsAt: string
}
