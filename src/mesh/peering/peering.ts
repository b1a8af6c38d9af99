/** A peering as operators see it, without secrets. */
import * as z from 'zod'
import { withMeta } from '../../lib/shape.ts'
import { peerWays, type GatewayOffer, type PeerWay } from './peer-way.ts'
import { Freshness } from './freshness.ts'
import { Locality } from '../catalog/node.ts'
import type { KnownTerms } from '../sharing/terms.ts'
import { CertificateRevocation } from '../names/revoked-certificates.ts'
import type { Guest } from './guest.ts'

export const peeringStates = ['UNDEFINED', 'PENDING', 'ESTABLISHING', 'ACTIVE', 'FAILING', 'DELETING', 'TERMINATED'] as const
/** ACTIVE and FAILING are computed from the stream and never stored. */
export type PeeringState = (typeof peeringStates)[number]

/** Freshness of everything that the peer exports to this cluster. */
export const PeeringFreshness = Freshness.extend({
  /** Counted since this process started: repaired resources, and digests that differed. */
  repairs: z.number(),
  disagreements: z.number(),
})
export type PeeringFreshness = z.infer<typeof PeeringFreshness>

export const ImportedFreshness = Freshness.extend({ service: z.string() })
export type ImportedFreshness = z.infer<typeof ImportedFreshness>

export const StreamStatus = z.object({
  importedServices: z.array(z.string()).nullable().default(null),
  exportedServices: z.array(z.string()).nullable().default(null),
  /** RFC 3339 dates; null before the first. */
  lastHeartbeat: z.string().nullable().default(null),
  lastReceive: z.string().nullable().default(null),
  lastSend: z.string().nullable().default(null),
  /** Only in isthmus: the round-trip time of the stream, while the peering is ACTIVE. */
  rttMs: z.number().optional(),
  /** Only in isthmus; absent until something was imported. */
  freshness: PeeringFreshness.optional(),
  /** Only in isthmus, and only when a single peering is read: every imported service. */
  importedFreshness: z.array(ImportedFreshness).optional(),
})
export type StreamStatus = z.infer<typeof StreamStatus>

export const Peering = z.object({
  id: z.string(),
  name: z.string(),
  deletedAt: z.string().optional(),
  meta: z.record(z.string(), z.string()).optional(),
  state: z.enum(peeringStates),
  /** The acceptor's id of this peering; set on dialers only. */
  peerId: z.string().optional(),
  peerCaPems: withMeta(z.array(z.string()).optional(), { wire: 'PeerCAPems' }),
  peerServerName: z.string().optional(),
  peerServerAddresses: z.array(z.string()).optional(),
  streamStatus: StreamStatus.default({
    importedServices: null,
    exportedServices: null,
    lastHeartbeat: null,
    lastReceive: null,
    lastSend: null,
  }),
  /** Only in isthmus: whether calls to and from the peer go directly or over reverse sessions. Absent if both are direct. */
  ways: z.object({ outgoing: z.enum(peerWays), incoming: z.enum(peerWays) }).optional(),
  /** Only in isthmus, and only when a single peering is read: what is missing or refused, and what to do. */
  warnings: z.array(z.string()).optional(),
  /** Only in isthmus: the partner runs no mesh (guest.ts). A guest has no stream, and is shown as ACTIVE. */
  isGuest: z.boolean().optional(),
  /** Only in isthmus: the peer states that it runs the Helm chart. This affects only advice. */
  isKubernetes: z.boolean().optional(),
  /** Only in isthmus: why the partner gets nothing until the operator confirms it (hold.ts). */
  hold: z.enum(['misnamed', 'other-cluster']).optional(),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
  remote: z
    .object({ partition: z.string().default(''), datacenter: z.string().default(''), locality: Locality.optional() })
    .default({ partition: '', datacenter: '' }),
})
export type Peering = z.infer<typeof Peering>

/** The peering servers of another cluster, with the name in their certificates. */
export interface PeeringServers {
  serverName: string
  addresses: readonly string[]
}

/** The stored form, with data for gateways that no API shows. */
export type StoredPeering = Peering & {
  /**
   * Set for a guest. `isConverting` means that a peering token was generated; the peer's first trust bundle then turns the guest into a
   * peer.
   */
  guest?: (Guest & { isConverting?: boolean }) | undefined
  /**
   * Acceptors only: a token was redeemed for a name that belongs to a cluster, and no trust bundle has shown yet that it is the same one.
   * Until then, the stream carries no services.
   */
  isUnverified?: boolean | undefined
  /** The highest generation that the peer has stated since its token was redeemed. A server with a lower one was replaced. */
  peerGeneration?: number | undefined
  /** The version that the peer last stated. Consul states none. */
  peerVersion?: string | undefined
  /** Dialers only. If not empty, these addresses are dialled instead of `peerServerAddresses`. */
  manualServerAddresses?: string[]
  /** Dialers only: addresses that the peer no longer lists, kept until a listed one has answered. */
  formerServerAddresses?: string[]
  /** Dialers only: the servers of a token that is being redeemed. The rest of the record may still describe the previous token. */
  exchanging?: PeeringServers
  /** Dialers only: the gateways that the peer offers for reverse sessions. Only an isthmus peer sends them. */
  offer?: GatewayOffer
  /** The peer's report of which local callers may call its services, and with which limits. Only an isthmus peer sends it. */
  terms?: KnownTerms | undefined
  /** Whether the proxies here enforce the peer's revoked certificates. The peer gets it with this cluster's trust bundle. */
  ownConfirmation?: RevocationConfirmation | undefined
  /**
   * Acceptors only: whether calls reach the peer directly or over reverse sessions, which gateway detected that, and whether it was ever
   * `reverse`.
   */
  found?: { way: PeerWay; gateway: string; wasReverse?: boolean }
}

/** The servers that a peering dials. */
export function dialledServers({
  peerServerName = '',
  peerServerAddresses = [],
  manualServerAddresses = [],
}: StoredPeering): PeeringServers {
  return { serverName: peerServerName, addresses: manualServerAddresses.length > 0 ? manualServerAddresses : peerServerAddresses }
}

const ListId = z.string().max(64)

/** The revoked certificates that a cluster sends its peers. The sender derives `id` from them. */
export const RevocationList = z.object({ id: ListId, revoked: z.array(CertificateRevocation) })
export type RevocationList = z.infer<typeof RevocationList>

/** The answer to the list with this `id`: whether all proxies that serve its sender enforce it. */
export const RevocationConfirmation = z.object({ id: ListId, isEnforced: z.boolean() })
export type RevocationConfirmation = z.infer<typeof RevocationConfirmation>

/** A peer's CA roots, as the peer reports them. The first bundle fixes `trustDomain`. */
export const TrustBundle = z.object({
  peer: z.string(),
  trustDomain: z.string(),
  rootPems: z.array(z.string()),
  exportedPartition: z.string().default(''),
  /** Applies only to certificates that `rootPems` verify. Absent for Consul and for earlier releases. */
  revocations: RevocationList.optional(),
  /** The peer's answer to this cluster's list. */
  confirmation: RevocationConfirmation.optional(),
})
export type TrustBundle = z.infer<typeof TrustBundle>

/** True if either side has deleted the peering. It then has no stream and exports nothing, and its imported data is removed. */
export function hasEnded({ state }: { state: string }): boolean {
  return state === 'TERMINATED' || state === 'DELETING'
}

export interface PeerClock {
  peer: string
  /** How far the peer's clock is ahead. Absent if the peer's certificate was refused because of its validity dates. */
  skewMs?: number
}

/** True for a peering that should have a stream, but has none. A peer with a trust bundle has been connected before. */
export function isAway({ state }: { state: string }, bundle: TrustBundle | undefined): boolean {
  return state === 'FAILING' || (bundle !== undefined && state !== 'ACTIVE' && !hasEnded({ state }))
}
