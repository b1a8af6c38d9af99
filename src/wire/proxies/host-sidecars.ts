/** The list of a host's sidecars, which `isthmus sidecar --all` follows. It has only what is needed before a sidecar's snapshot. */
import * as z from 'zod'

/** GET -> HostSidecars. With `?hash=`, blocks until the hash differs. */
export const hostSidecarsPath = '/v1/internal/isthmus/sidecars'

export const HostSidecar = z.object({
  proxyId: z.string(),
  serviceId: z.string(),
  service: z.string(),
  listen: z.object({ address: z.string(), port: z.number() }),
  httpProxyPort: z.number().optional(),
  /** The value of `isthmus up --max-connections`. */
  maxConnections: z.number().optional(),
  /** Whether a dedicated process runs this sidecar instead. */
  isDedicated: z.boolean(),
})
export type HostSidecar = z.infer<typeof HostSidecar>

export const HostSidecars = z.object({
  hash: z.string(),
  /** Set only by a server. A change shows that the server has lost its data and started a new cluster. */
  trustDomain: z.string().optional(),
  /** False if ACLs have hidden some sidecars from the list. */
  isComplete: z.boolean(),
  sidecars: z.array(HostSidecar),
})
export type HostSidecars = z.infer<typeof HostSidecars>
