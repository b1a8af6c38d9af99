/** A guest is a peering without a stream: a partner who runs no mesh, and calls shared services over HTTPS with client certificates. */
import * as z from 'zod'
import { withMeta } from '../../lib/shape.ts'

export const guestLimits = { callers: 100, credentialsPerCaller: 8, cas: 8, certificateBytes: 16 * 1024 } as const

/** A caller is identified by any of its credentials, as in RFC 8705. */
export const GuestCaller = z.object({
  name: z.string(),
  /** Pinned certificates in PEM. */
  certificates: z.array(z.string()).default([]),
  /** Exact URI or DNS names, in certificates that a CA of the guest has issued. */
  subjectAltNames: z.array(z.string()).default([]),
})
export type GuestCaller = z.infer<typeof GuestCaller>

export const Guest = z.object({
  /** The partner's CA certificates in PEM. They authenticate only callers of this guest. */
  cas: withMeta(z.array(z.string()).default([]), { wire: 'CAs' }),
  callers: z.array(GuestCaller).default([]),
})
export type Guest = z.infer<typeof Guest>

export function isUriName(subjectAltName: string): boolean {
  return subjectAltName.includes(':')
}
