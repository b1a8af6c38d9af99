/**
 * The config entries that discovery chains are compiled from: service-resolver, service-router and service-splitter. `peer` in the
 * destination of a route or split is an extension: Consul needs a resolver with a redirect for that.
 */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { HeaderMatch, HeaderModifiers, indexes, LoadBalancer } from './entry-members.ts'

/** `namespace` is parsed only so that the error can name it. Without `partition`, the service is in the entry's partition. */
const tenancy = { namespace: z.string().optional(), partition: z.string().optional() }

export const ResolverSubset = z.object({ filter: z.string().optional(), onlyPassing: z.boolean().optional() })
export type ResolverSubset = z.infer<typeof ResolverSubset>

export const FailoverTarget = z.object({
  service: z.string().optional(),
  serviceSubset: z.string().optional(),
  datacenter: z.string().optional(),
  peer: z.string().optional(),
  ...tenancy,
})
export type FailoverTarget = z.infer<typeof FailoverTarget>

/** `regions` lists the preferred regions for the mode `order-by-locality`, after the caller's own. */
export const FailoverPolicy = z.object({ mode: z.string().optional(), regions: z.array(z.string()).optional() })
export type FailoverPolicy = z.infer<typeof FailoverPolicy>

export const PrioritizeByLocality = z.object({ mode: z.string().optional() })
export type PrioritizeByLocality = z.infer<typeof PrioritizeByLocality>

export const ResolverFailover = z.object({
  service: z.string().optional(),
  serviceSubset: z.string().optional(),
  datacenters: z.array(z.string()).optional(),
  targets: z.array(FailoverTarget).optional(),
  policy: FailoverPolicy.optional(),
  samenessGroup: z.string().optional(),
  ...tenancy,
})
export type ResolverFailover = z.infer<typeof ResolverFailover>

export const ServiceResolver = z.object({
  kind: z.literal('service-resolver'),
  name: z.string().default(''),
  defaultSubset: z.string().optional(),
  subsets: z.record(z.string(), ResolverSubset).optional(),
  redirect: FailoverTarget.extend({ samenessGroup: z.string().optional() }).optional(),
  failover: z.record(z.string(), ResolverFailover).optional(),
  prioritizeByLocality: PrioritizeByLocality.optional(),
  connectTimeoutMs: duration('ConnectTimeout').optional(),
  requestTimeoutMs: duration('RequestTimeout').optional(),
  loadBalancer: LoadBalancer.optional(),
  ...indexes,
})
export type ServiceResolver = z.infer<typeof ServiceResolver>

export const QueryMatch = z.object({
  name: z.string().default(''),
  present: z.boolean().optional(),
  exact: z.string().optional(),
  regex: z.string().optional(),
})
export type QueryMatch = z.infer<typeof QueryMatch>

export const RouteMatch = z.object({
  pathExact: z.string().optional(),
  pathPrefix: z.string().optional(),
  pathRegex: z.string().optional(),
  /** Applies to `pathExact` and `pathPrefix` only. */
  caseInsensitive: z.boolean().optional(),
  header: z.array(HeaderMatch).optional(),
  queryParam: z.array(QueryMatch).optional(),
  methods: z.array(z.string()).optional(),
})
export type RouteMatch = z.infer<typeof RouteMatch>

export const RouteDestination = z.object({
  service: z.string().optional(),
  serviceSubset: z.string().optional(),
  peer: z.string().optional(),
  ...tenancy,
  prefixRewrite: z.string().optional(),
  requestTimeoutMs: duration('RequestTimeout').optional(),
  idleTimeoutMs: duration('IdleTimeout').optional(),
  /** Limits each attempt's wait for the response head. Consul does not have this field. */
  perTryTimeoutMs: duration('PerTryTimeout').optional(),
  numRetries: z.number().int().optional(),
  retryOnConnectFailure: z.boolean().optional(),
  retryOn: z.array(z.string()).optional(),
  retryOnStatusCodes: z.array(z.number().int()).optional(),
  requestHeaders: HeaderModifiers.optional(),
  responseHeaders: HeaderModifiers.optional(),
})
export type RouteDestination = z.infer<typeof RouteDestination>

export const Route = z.object({
  match: z.object({ http: RouteMatch.optional() }).optional(),
  destination: RouteDestination.optional(),
})
export type Route = z.infer<typeof Route>

export const ServiceRouter = z.object({
  kind: z.literal('service-router'),
  name: z.string().default(''),
  routes: z.array(Route).optional(),
  ...indexes,
})
export type ServiceRouter = z.infer<typeof ServiceRouter>

export const Split = z.object({
  weight: z.number().default(0),
  service: z.string().optional(),
  serviceSubset: z.string().optional(),
  peer: z.string().optional(),
  ...tenancy,
  requestHeaders: HeaderModifiers.optional(),
  responseHeaders: HeaderModifiers.optional(),
})
export type Split = z.infer<typeof Split>

export const ServiceSplitter = z.object({
  kind: z.literal('service-splitter'),
  name: z.string().default(''),
  splits: z.array(Split).optional(),
  ...indexes,
})
export type ServiceSplitter = z.infer<typeof ServiceSplitter>

/** Converts a weight to hundredths of a percent; finer differences are ignored. */
export function scaledWeight(weight: number): number {
  return Math.round(weight * 100)
}

/** How long a caller waits for a response head if no entry sets `RequestTimeout`. */
export const defaultRequestTimeoutMs = 15_000

/** Converts an entry's timeout (0: use the default; negative: no timeout) into a plan's (undefined: use the default; 0: no timeout). */
export function plannedTimeout(ms: number | undefined): number | undefined {
  return ms ? Math.max(0, ms) : undefined
}
