/**
 * The request and response bodies of /v1/isthmus/shares. A share is an export to a peer plus an intention for its caller. On the wire,
 * request fields are in upper camel case.
 */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { Quota } from '../../mesh/config/quotas.ts'
import type { Diffed } from '../../mesh/sharing/differences.ts'
import type { AccessReport } from './access-report.ts'
import { type ShareState } from '../../mesh/sharing/share-state.ts'

export const sharesPath = '/v1/isthmus/shares'

/** The most services, and the most callers, of one request. */
export const maxShareNames = 50

const names = z.array(z.string().min(1).max(256)).max(maxShareNames).default([])

/** The result of a dry run. With it, status 409 refuses a PUT unless it makes exactly these changes, and a DELETE if it makes others. */
export const Previewed = z.object({
  /** The `Kind` of each of `Changes`, with its line of `Diff`. */
  changes: z.array(z.object({ kind: z.string(), line: z.string() })).default([]),
  /** Replaces the expiry that `TTL` would give now, unless it has passed. */
  expiresAt: z.string().optional(),
  /** The `Peerings` of the dry run. */
  peerings: z.array(z.number()).optional(),
})
export type Previewed = z.infer<typeof Previewed>

/** The body of a DELETE. Empty `services` means all services. Empty `callers` and `peers` means every peer. */
export const UnshareRequest = z.object({
  services: names,
  /** Callers as `SERVICE@PEER`, such as `web@east` or `*@east`. A DELETE also accepts `PARTITION/SERVICE` for a caller of this cluster. */
  callers: names,
  peers: names,
  /** Lifts the revocations of these callers instead. */
  lift: z.boolean().optional(),
  /** Not for `lift`. */
  previewed: Previewed.optional(),
  dryRun: z.boolean().optional(),
})
export type UnshareRequest = z.output<typeof UnshareRequest>

/** The body of a PUT, with the terms of the share (`ShareTerms`). */
export const ShareRequest = UnshareRequest.omit({ peers: true, lift: true }).extend({
  paths: names,
  methods: names,
  /** Adds to the excepted paths. With `replace` or `replaceRequests`, it is the whole list; only `replace` empties it by omission. */
  except: z.array(z.string()).max(1000).optional(),
  ttlMs: duration('TTL').optional(),
  /** Removes the expiry, and keeps the other terms. */
  neverExpires: z.boolean().optional(),
  limits: Quota.optional(),
  replace: z.boolean().optional(),
  replaceRequests: z.boolean().optional(),
  /** Refuses the request if one of its shares has ended, so that a change of terms cannot undo a concurrent revocation. */
  mustBeActive: z.boolean().optional(),
  members: names,
  hostHeader: z.string().optional(),
  forwardCerts: z.boolean().optional(),
  /** Peers whose suspension is lifted (mesh/sharing/suspension.ts). Such a request has no services or callers. */
  resume: names,
})

export type ShareRequest = z.infer<typeof ShareRequest>

/** The response to a PUT or DELETE. */
export interface ShareResult extends Diffed {
  Warnings: string[]
  /** The words of the commands in `Warnings` (lib/text/advice.ts). */
  Commands?: string[][] | undefined
  /** The services, callers and peers of a DELETE for which nothing was revoked. */
  Unmatched?: string[]
  /** After a DELETE: set if a caller that it names can still call. `Access.Open` says how. */
  IsStillOpen?: boolean
  /** After a DELETE: the apps of `share --app` that it has left without a share. */
  UnsharedApps?: { Name: string; Node: string }[]
  /** After a PUT: the URLs at which guests call the services. */
  URLs?: string[]
  /** After a PUT with a `TTL`: the resulting expiry. */
  ExpiresAt?: string | undefined
  /** After the dry run of a PUT: the `CreateIndex` of each caller's peering, or 0 if it has none. */
  Peerings?: number[] | undefined
  /** After a PUT: set if it replaced terms that allowed calls. Those terms may be wider than the new ones. */
  ReplacesTerms?: boolean
  /** Absent after a dry run, and after a PUT that changes nothing. */
  Access?: AccessReport | undefined
}

/** A row of the response to GET. */
export interface ShareRow {
  Service: string
  Peer: string
  /** Empty for an export without an intention. */
  Caller: string
  State: ShareState
  /** For display: `all`, `none`, `denied`, `expired at …`, or the requests that pass. */
  Access: string
  /** `Access` without the names of other services, to show to the partner. Set if the access depends on the route. */
  PartnerAccess?: string | undefined
  /** The other services to which the calls are routed or fail over. */
  Targets?: string[] | undefined
  /** True if the service is exported only to a sameness group, and does not run in this cluster. Other members may run it. */
  RunsElsewhere?: boolean | undefined
  /** True if a revocation closes the calls, although the config entries allow them. The state is then `denied`. */
  IsRevoked?: boolean | undefined
  /** True for an exported share whose routes let no call through. */
  IsBlocked?: boolean | undefined
  /** True if a proxy lets calls through that `Access` excludes. The first note names it. */
  IsUnenforced?: boolean | undefined
  /** Sentences about shared calls that are refused, and about terms that are not enforced. */
  Notes?: string[] | undefined
  Exported: boolean
  /** When the share expires or expired, in RFC 3339; empty for never. */
  ExpiresAt: string
  /** Whether the share has expired although `ExpiresAt` is in the future, because a server's clock was ahead. */
  ExpiredEarly?: boolean | undefined
  /** How to renew or extend the share. Absent if it has no expiry, or if the caller is denied. */
  Renewal?: string | undefined
  /** The words of the command with which `Renewal` ends, and of those in `Notes` (lib/text/advice.ts). */
  Command?: string[] | undefined
  Commands?: string[][] | undefined
  /**
   * The allowed paths and methods in the form that PUT accepts; for an expired share, the ones that a renewal would allow. Absent if they
   * cannot express the share's rules.
   */
  Paths?: string[] | undefined
  Methods?: string[] | undefined
  /** The paths that are taken out of the share, if it has any and `Paths` is present. */
  Except?: string[] | undefined
  Limits: string
  RequestsPerSecond?: number | undefined
  RequestsMaxBurst?: number | undefined
  MaxConcurrentRequests?: number | undefined
  /** The limits for all callers of the peer together. */
  PeerLimits: string
  /** The members of the service that are exported to the peer. They have no rows of their own. */
  Members?: string[] | undefined
  /** The Host that the operator has chosen for all callers. The empty string stands for the caller's own. */
  HostHeader?: string | undefined
  /** The sameness group that the intention names instead of the peer. For an export without an intention, the one that it names. */
  Group?: string | undefined
  /** The Kubernetes resource that defines the intention, in the form that kubectl accepts. */
  Resource?: string | undefined
  /** Set if the row is not a share, but a notice that Kubernetes resources cannot share the service with the peer. */
  Suspension?: { Text: string; Advice: string } | undefined
}
