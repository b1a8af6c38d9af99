/** The bodies of /v1/isthmus/shares (mesh/sharing/shares.ts). Requests have these members in upper camel case. */
import * as z from 'zod'
import { duration } from '../lib/shape.ts'
import { Quota } from '../mesh/config/quotas.ts'
import type { AccessReport } from './access-report.ts'

export const sharesPath = '/v1/isthmus/shares'

const names = z.array(z.string().min(1).max(256)).max(50).default([])

/** For DELETE. Without `services`: all of them. Without `callers` and `peers`: every peer. */
export const UnshareRequest = z.object({
  services: names,
  /** `web@east` or `*@east`. */
  callers: names,
  peers: names,
  dryRun: z.boolean().optional(),
})

/** For PUT. See `ShareTerms`. */
export const ShareRequest = UnshareRequest.omit({ peers: true }).extend({
  paths: names,
  methods: names,
  ttlMs: duration('TTL').optional(),
  limits: Quota.optional(),
  replace: z.boolean().optional(),
  replaceRequests: z.boolean().optional(),
  members: names,
  hostHeader: z.string().optional(),
  /** Peers whose suspension is lifted (mesh/sharing/suspension.ts). Such a request has no services or callers. */
  resume: names,
})

/** The response to both. */
export interface ShareResult {
  /** Lines that begin with `+` or `-`. Empty if nothing changes. */
  Diff: string[]
  Warnings: string[]
  /** The services, callers and peers of a DELETE for which nothing was revoked. */
  Unmatched?: string[]
  /** After a PUT: the URLs at which guests call the services. */
  URLs?: string[]
  /** Absent after a dry run, and after a PUT that changes nothing. */
  Access?: AccessReport | undefined
}

/** A row of the response to GET. */
export interface ShareRow {
  Service: string
  Peer: string
  /** Empty for an export without an intention. */
  Caller: string
  /** `all`, `denied`, `expired at …`, or the allowed requests. */
  Access: string
  Exported: boolean
  /** RFC 3339, also after the expiry; empty for never. */
  ExpiresAt: string
  /** The share has expired although `ExpiresAt` is in the future: the clock of a server was ahead. */
  ExpiredEarly?: boolean | undefined
  /** How to renew or extend the share. Absent if it has no expiry, or if the caller is denied. */
  Renewal?: string | undefined
  /** As PUT accepts them; for an expired share, those of a renewal. Absent if they do not express its rules. */
  Paths?: string[] | undefined
  Methods?: string[] | undefined
  Limits: string
  RequestsPerSecond?: number | undefined
  MaxConcurrentRequests?: number | undefined
  /** Of all callers of the peer together. */
  PeerLimits: string
  /** The members of the service that are exported to the peer. They have no rows of their own. */
  Members?: string[] | undefined
  /** The Host that the app gets from all callers. */
  HostHeader?: string | undefined
  /** The Kubernetes resource that defines the intention, as kubectl takes it. */
  Resource?: string | undefined
  /** The row is not a share: it says that Kubernetes resources cannot share the service with the peer. */
  Suspension?: { Text: string; Advice: string } | undefined
}
