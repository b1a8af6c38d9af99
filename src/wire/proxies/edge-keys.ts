/**
 * The route by which an edge gateway fetches the private key of an inline-certificate. Snapshots are cached on disk, so they contain no
 * keys.
 */
import * as z from 'zod'

/** PUT KeyRequest -> KeyResponse. 404 unless a listener of this gateway has the certificate. */
export const edgeKeyPath = (proxyId: string) => `/v1/internal/isthmus/edge-key/${encodeURIComponent(proxyId)}`

export const KeyRequest = z.object({ name: z.string() })
export const KeyResponse = z.object({ certPem: z.string(), keyPem: z.string() })
