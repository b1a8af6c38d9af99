/** Proxy settings that occur in registrations and in config entries. */
import * as z from 'zod'

/** Reads a number from a free-form `Config` map, where Consul also accepts text. Undefined for anything else, and below zero. */
export function numberOf(value: unknown): number | undefined {
  const number = typeof value === 'string' && value.trim() !== '' ? Number(value) : value
  return typeof number === 'number' && Number.isFinite(number) && number >= 0 ? number : undefined
}

export const MeshGatewayMode = z.object({ mode: z.string().optional() })

export const TransparentProxy = z.object({ outboundListenerPort: z.number().int().optional(), dialedDirectly: z.boolean().optional() })

export const AccessLogs = z.object({
  enabled: z.boolean().optional(),
  disableListenerLogs: z.boolean().optional(),
  type: z.string().optional(),
  path: z.string().optional(),
  jsonFormat: z.string().optional(),
  textFormat: z.string().optional(),
})

export const ExposePath = z.object({
  listenerPort: z.number().int().default(0),
  path: z.string().default(''),
  localPathPort: z.number().int().default(0),
  /** Default: http. */
  protocol: z.string().optional(),
  /** Only Consul itself sets this field, but its clients send it back. */
  parsedFromCheck: z.boolean().optional(),
})
export type ExposePath = z.infer<typeof ExposePath>
export const Expose = z.object({ checks: z.boolean().optional(), paths: z.array(ExposePath).optional() })

/** Key in the `Config` of proxy-defaults: the longest network outage that a connection with in-flight requests survives. */
export const outageToleranceKey = 'isthmus_outage_tolerance_ms'

/**
 * Keys in a sidecar's `Config` for `isthmus sidecar --all`. That process skips a sidecar that is marked as dedicated, and serves calls by
 * name on the HTTP proxy port.
 */
export const dedicatedKey = 'isthmus_dedicated'
export const httpProxyPortKey = 'isthmus_http_proxy_port'

export function portOf(value: unknown): number | undefined {
  const port = numberOf(value)
  return port && Number.isInteger(port) && port <= 65_535 ? port : undefined
}
