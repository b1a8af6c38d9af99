/** The response of GET /v1/isthmus/imports: for each service of a peer and each local caller, what this cluster allows and what the peer does. */

import { hostService } from '../../mesh/catalog/single-host.ts'
import { hostOf } from '../../mesh/plan/mesh-names.ts'

export const importsPath = '/v1/isthmus/imports'

/** One service of a peer and one local caller. The names and `Access` may come from a peer, so render them only as plain text. */
export interface ImportRow {
  /** The peer's service. It ends in `*` for an import that matches no service yet. */
  Service: string
  /** The peer, or `*` for an import that applies to all peers without their own entry, or to all. */
  Peer: string
  /** The local caller, or `*` for all callers without their own row. Empty for an import without callers. */
  Caller: string
  /**
   * Whether this cluster's imported-services entries allow the call:
   * - `listed`: an import names this service and caller.
   * - `wildcard`: a wider import allows the call.
   * - `open`: no entry applies to the peer.
   * - `refused`: an entry applies, and does not list the caller, or has an exception for it, or the import was revoked.
   */
  Consent: 'listed' | 'wildcard' | 'open' | 'refused'
  IsRevoked?: boolean
  /** Whether an import from all peers allows the call. */
  IsFromAllPeers?: boolean
  /** Only for the peer `*`: the peers at which an exception refuses the call. */
  ExceptedPeers?: string[]
  Hosts: string[]
  /** The origins of the web pages that the imports admit. Absent if there are none. */
  AllowedOrigins?: string[]
  /**
   * The state of the peer's share. `none` means that it does not share the service with this caller. `unknown` means that it exports the
   * service but sends no terms, or is not connected yet.
   */
  Share: 'active' | 'expired' | 'withdrawn' | 'none' | 'unknown'
  /** Whether the active share is for all services of this cluster. The peer may still deny this caller. */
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

/** True if the peer shares the row's service with its caller, as far as this cluster knows. */
export function isShared({ Share }: ImportRow): boolean {
  return Share === 'active' || Share === 'unknown'
}

/** Returns the names at which the programs of a host with `up --dns` can call the row's service; none unless it is imported for them. */
export function hostWideNames({ Service, Peer, Caller, Consent, Hosts }: ImportRow): string[] {
  const isImported = [hostService, '*'].includes(Caller) && (Consent === 'listed' || Consent === 'wildcard')
  return isImported && Peer !== '*' && !Service.endsWith('*') ? [hostOf({ service: Service, peer: Peer }), ...Hosts] : []
}
