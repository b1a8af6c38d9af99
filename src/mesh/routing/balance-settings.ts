/**
 * Settings of an upstream in the snapshot: endpoint selection, ejection, circuit limits and retries. Each has a default, so that a cached
 * snapshot remains valid.
 */
import * as z from 'zod'
import { Locality } from '../catalog/node.ts'

/** Bounds of Consul's ChoiceCount. The minimum is Envoy's default; the maximum bounds the cost of a pick. */
export const choiceLimits = { least: 2, most: 16 } as const

export const ringLimits = {
  /** Default for the minimum ring size and upper bound for both sizes, as in Envoy. */
  minimum: 1024,
  maximum: 8_388_608,
  /** Largest ring that is actually built. The ring is rebuilt whenever an endpoint changes, which delays requests. */
  places: 65_536,
} as const

/** A part of the request to hash. If a `terminal` policy finds a value, later policies are ignored. */
export const HashPolicy = z.object({
  field: z.enum(['header', 'cookie', 'query_parameter', 'source_ip']),
  /** The name of the header, cookie or parameter. For `source_ip`, a text that is hashed with the address. */
  name: z.string().default(''),
  terminal: z.boolean().default(false),
  /** Set this cookie if the request has none. With `ttlMs` 0 it is a session cookie. */
  generate: z.object({ ttlMs: z.number(), path: z.string() }).optional(),
})
export type HashPolicy = z.infer<typeof HashPolicy>

export const balancePolicies = ['round_robin', 'random', 'least_request', 'peak_ewma', 'ring_hash', 'maglev'] as const

export const Balance = z.object({
  policy: z.enum(balancePolicies).default('round_robin'),
  choiceCount: z.number().int().default(choiceLimits.least),
  minimumRingSize: z.number().int().default(ringLimits.minimum),
  maximumRingSize: z.number().int().default(ringLimits.maximum),
  hashPolicies: z.array(HashPolicy).default([]),
  slowStartMs: z.number().default(0),
  /** The caller's locality; endpoints near it are preferred. If undefined, locality is ignored. */
  near: Locality.optional(),
})
export type Balance = z.infer<typeof Balance>

/** Consul's UpstreamConfig.Limits. The defaults are Envoy's. */
export const CircuitLimits = z.object({
  maxConnections: z.number().int().default(1024),
  maxPendingRequests: z.number().int().default(1024),
  maxConcurrentRequests: z.number().int().default(1024),
})
export type CircuitLimits = z.infer<typeof CircuitLimits>

/** Consul's PassiveHealthCheck: ejects endpoints by their responses. Unreachable addresses are ejected in any case (outlier.ts). */
export const OutlierLimits = z.object({
  /** False disables ejection by responses. */
  enabled: z.boolean().default(true),
  intervalMs: z.number().default(10_000),
  /** Consecutive 5xx responses that eject an endpoint. */
  maxFailures: z.number().int().default(5),
  enforcingPercent: z.number().int().default(100),
  maxEjectionPercent: z.number().int().default(10),
  /** The configured limit for the instances of a peer. `maxEjectionPercent` then applies to its gateways. */
  maxInstancePercent: z.number().int().optional(),
  baseEjectionMs: z.number().default(30_000),
  /** Panic threshold: if less than this percentage of the endpoints would remain, ejections by responses are ignored. */
  panicPercent: z.number().int().default(50),
})
export type OutlierLimits = z.infer<typeof OutlierLimits>

export const RetryLimits = z.object({
  /** Attempts after the first one. */
  retries: z.number().int().default(1),
  /** Timeout of one attempt; 0 disables it. */
  perTryMs: z.number().default(0),
  /** Response statuses that are retried, whatever the method. */
  statuses: z.array(z.number().int()).default([]),
  /** gRPC statuses that are retried. They arrive in a response with HTTP status 200. */
  grpcStatuses: z.array(z.number().int()).default([]),
  /** If true, a reset or a per-try timeout is retried whatever the method, and not only for a safe request. */
  onNoResponse: z.boolean().default(false),
  /** Retry budget: concurrent retries are limited to this percentage of the in-flight requests, but `budgetMinimum` are always allowed. */
  budgetPercent: z.number().default(20),
  budgetMinimum: z.number().int().default(3),
})
export type RetryLimits = z.infer<typeof RetryLimits>

export const defaultBalance = Balance.parse({})
export const defaultCircuitLimits = CircuitLimits.parse({})
export const defaultOutlierLimits = OutlierLimits.parse({})
export const defaultRetryLimits = RetryLimits.parse({})
