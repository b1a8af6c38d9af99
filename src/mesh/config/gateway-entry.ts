/** The config entries of ingress and API gateways, their routes and their certificates. mesh/edge compiles them into listeners. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { count, HeaderModifiers, indexes, opaque, opaqueWithDurations, struct } from './entry-members.ts'
import { JwtRequirement } from './intention-entry.ts'
import { RouteDestination } from './routing-entry.ts'

const gatewayTls = z.object({
  enabled: z.boolean().default(false),
  sds: z.object({ clusterName: z.string().optional(), certResource: z.string().optional() }).optional(),
  tlsMinVersion: z.string().optional(),
  tlsMaxVersion: z.string().optional(),
  cipherSuites: z.array(z.string()).optional(),
})
const connectionLimits = {
  maxConnections: count,
  maxPendingRequests: count,
  maxConcurrentRequests: count,
  passiveHealthCheck: opaqueWithDurations.optional(),
}

/** Admin partition of the service, if it is not the entry's. That partition must export the service. */
const partition = z.string().optional()

export const IngressGateway = z.object({
  kind: z.literal('ingress-gateway'),
  name: z.string().default(''),
  tls: gatewayTls.default({ enabled: false }),
  listeners: z
    .array(
      z.object({
        port: z.number().int().default(0),
        protocol: z
          .string()
          .default('tcp')
          .transform(protocol => protocol.toLowerCase() || 'tcp'),
        tls: gatewayTls.optional(),
        services: z
          .array(
            z.object({
              name: z.string().default(''),
              partition,
              hosts: z.array(z.string()).nullable().default(null),
              tls: z.object({ sds: gatewayTls.shape.sds }).optional(),
              requestHeaders: HeaderModifiers.optional(),
              responseHeaders: HeaderModifiers.optional(),
              ...connectionLimits,
            }),
          )
          .default([]),
      }),
    )
    .nullable()
    .default(null),
  defaults: z.object(connectionLimits).optional(),
  ...indexes,
})
export type IngressGateway = z.infer<typeof IngressGateway>

const reference = z.object({ kind: z.string().default(''), name: z.string().default(''), sectionName: z.string().default('') })
const parent = reference.extend({ kind: z.string().default('api-gateway') })
const status = z.object({ conditions: z.array(opaque).nullable().default(null) })

const policy = z.object({ jwt: JwtRequirement.optional() })

export const ApiGateway = z.object({
  kind: z.literal('api-gateway'),
  name: z.string().default(''),
  listeners: z
    .array(
      z.object({
        name: z.string().default(''),
        hostname: z.string().default(''),
        port: z.number().int().default(0),
        protocol: z.string().default(''),
        tls: z
          .object({
            certificates: z.array(reference).nullable().default(null),
            maxVersion: z.string().default(''),
            minVersion: z.string().default(''),
            cipherSuites: z.array(z.string()).nullable().default(null),
          })
          .default({ certificates: null, maxVersion: '', minVersion: '', cipherSuites: null }),
        default: policy.optional(),
        override: policy.optional(),
      }),
    )
    .default([]),
  status: status.default({ conditions: null }),
  ...indexes,
})
export type ApiGateway = z.infer<typeof ApiGateway>

const valueMatch = struct({ Match: '', Name: '', Value: '' })
const headers = z
  .array(struct({ Add: null, Remove: null, Set: null }))
  .nullable()
  .default(null)
const filters = z
  .object({
    headers,
    urlRewrite: opaque.nullable().default(null),
    retryFilter: RouteDestination.pick({
      numRetries: true,
      retryOn: true,
      retryOnStatusCodes: true,
      retryOnConnectFailure: true,
    }).optional(),
    timeoutFilter: z
      .object({
        requestTimeoutMs: duration('RequestTimeout', 'nanoseconds').optional(),
        idleTimeoutMs: duration('IdleTimeout', 'nanoseconds').optional(),
      })
      .optional(),
    jwt: JwtRequirement.optional(),
  })
  .default({ headers: null, urlRewrite: null })
const responseFilters = z.object({ headers }).optional()

export const HttpRoute = z.object({
  kind: z.literal('http-route'),
  name: z.string().default(''),
  parents: z.array(parent).nullable().default(null),
  rules: z
    .array(
      z
        .object({
          filters,
          responseFilters,
          matches: z
            .array(
              z.object({
                headers: z.array(valueMatch).nullable().default(null),
                method: z.string().default(''),
                path: z
                  .object({ match: z.string().default('prefix'), value: z.string().default('/') })
                  .default({ match: 'prefix', value: '/' }),
                query: z.array(valueMatch).nullable().default(null),
              }),
            )
            .optional(),
          services: z
            .array(z.object({ name: z.string().default(''), partition, weight: z.number().int().default(1), filters, responseFilters }))
            .optional(),
        })
        .transform(({ matches, services, ...rule }) => ({
          ...rule,
          matches: matches ?? [],
          services: services ?? [],
          // Remember whether each list was missing: the API returns an empty list as `[]`, and a missing one as null.
          ...(!matches && { lacksMatches: true }),
          ...(!services && { lacksServices: true }),
        })),
    )
    .nullable()
    .default(null),
  hostnames: z.array(z.string()).nullable().default(null),
  status: status.default({ conditions: null }),
  ...indexes,
})
export type HttpRoute = z.infer<typeof HttpRoute>

export const TcpRoute = z.object({
  kind: z.literal('tcp-route'),
  name: z.string().default(''),
  parents: z.array(parent).nullable().default(null),
  services: z
    .array(z.object({ name: z.string().default(''), partition }))
    .nullable()
    .default(null),
  status: status.default({ conditions: null }),
  ...indexes,
})
export type TcpRoute = z.infer<typeof TcpRoute>

/** The private key of an inline certificate is stored encrypted, and no read returns it. */
export const InlineCertificate = z.object({
  kind: z.literal('inline-certificate'),
  name: z.string().default(''),
  certificate: z.string().default(''),
  privateKey: z.string().default(''),
  ...indexes,
})
export type InlineCertificate = z.infer<typeof InlineCertificate>

/** `certificate` and `privateKey` are paths on the host of the gateway. */
export const FileSystemCertificate = InlineCertificate.extend({ kind: z.literal('file-system-certificate') })
export type FileSystemCertificate = z.infer<typeof FileSystemCertificate>

/** Key in the `Meta` of an api-gateway. Its value is a port: HTTP listeners without TLS redirect every request to HTTPS on that port. */
export const redirectMeta = 'isthmus_redirect_to_https'
