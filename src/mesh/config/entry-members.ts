/** Schemas shared by several kinds of config entries, each equivalent to a struct of Consul. */
import * as z from 'zod'
import { parseDuration } from '../../lib/duration.ts'
import { duration, isObject } from '../../lib/shape.ts'

export const opaque = z.record(z.string(), z.unknown())

/** An optional integer for which 0 differs from unset. */
export const count = z.number().int().meta({ keepsZero: true }).optional()

/** A struct that is only stored and shown. Unset members get the values of `zeros`, as in Consul. */
export function struct(zeros: Record<string, unknown>) {
  const names = new Map(Object.keys(zeros).map(name => [name.toLowerCase(), name]))
  return opaque.transform(given => {
    const named = Object.entries(given).map(([name, value]) => [names.get(name.toLowerCase().replaceAll('_', '')) ?? name, value])
    return { ...zeros, ...Object.fromEntries(named) } as Record<string, unknown>
  })
}

/** A struct that is only stored and shown, with durations converted to nanoseconds. */
export const opaqueWithDurations = opaque.transform(given => withNanoseconds(given) as Record<string, unknown>)

const durationNames = new Set(['interval', 'baseejectiontime', 'baseinterval', 'maxinterval', 'connecttimeout'])

function withNanoseconds(value: unknown, name = ''): unknown {
  if (Array.isArray(value)) return value.map(each => withNanoseconds(each))
  if (isObject(value)) return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, withNanoseconds(each, key)]))
  if (typeof value !== 'string' || !durationNames.has(name.toLowerCase().replaceAll('_', ''))) return value
  const ms = parseDuration(value)
  return ms === undefined ? value : Math.round(ms * 1e6)
}

/** Fields that every entry has. The store sets the two indexes. */
export const indexes = {
  meta: z.record(z.string(), z.string()).optional(),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
}

/** Exactly one condition on a header's value; `invert` negates it. */
export const HeaderMatch = z.object({
  name: z.string().default(''),
  present: z.boolean().optional(),
  exact: z.string().optional(),
  prefix: z.string().optional(),
  suffix: z.string().optional(),
  regex: z.string().optional(),
  invert: z.boolean().optional(),
})
export type HeaderMatch = z.infer<typeof HeaderMatch>

export const PermissionHeader = HeaderMatch.extend({ contains: z.string().optional(), ignoreCase: z.boolean().optional() })
export type PermissionHeader = z.infer<typeof PermissionHeader>

export const HeaderModifiers = z.object({
  add: z.record(z.string(), z.string()).optional(),
  set: z.record(z.string(), z.string()).optional(),
  remove: z.array(z.string()).optional(),
})
export type HeaderModifiers = z.infer<typeof HeaderModifiers>

export const hashPolicy = z.object({
  field: z.string().optional(),
  fieldValue: z.string().optional(),
  cookieConfig: z
    .object({ session: z.boolean().optional(), ttlMs: duration('TTL', 'nanoseconds').optional(), path: z.string().optional() })
    .optional(),
  sourceIp: z.boolean().optional(),
  terminal: z.boolean().optional(),
})

export const LoadBalancer = z.object({
  policy: z.string().optional(),
  ringHashConfig: z.object({ minimumRingSize: z.number().int().optional(), maximumRingSize: z.number().int().optional() }).optional(),
  leastRequestConfig: z.object({ choiceCount: z.number().int().optional() }).optional(),
  hashPolicies: z.array(hashPolicy).optional(),
})
export type LoadBalancer = z.infer<typeof LoadBalancer>

export const RequestNormalization = z.object({
  insecureDisablePathNormalization: z.boolean().optional(),
  mergeSlashes: z.boolean().optional(),
  pathWithEscapedSlashesAction: z.string().optional(),
  headersWithUnderscoresAction: z.string().optional(),
})
export type RequestNormalization = z.infer<typeof RequestNormalization>
