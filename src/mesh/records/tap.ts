/** A tap: which requests `isthmus tap` asks the proxies of one service for, and what they report of each. */
import * as z from 'zod'
import { isSameName } from '../names/service-name.ts'
import type { CallFacts } from './request-facts.ts'

export const tapLimits = { perService: 8, all: 64, eventsPerSecond: 100, textLength: 256 } as const

/** Empty text matches all. */
export const Tap = z.object({
  id: z.string(),
  door: z.string(),
  caller: z.string(),
  destination: z.string(),
  pathPrefix: z.string(),
  onlyFailed: z.boolean(),
})
export type Tap = z.infer<typeof Tap>

const text = z.string().max(tapLimits.textLength).default('')

export const TapEvent = z.object({
  time: text,
  door: text,
  caller: text,
  destination: text,
  protocol: text,
  method: text,
  path: text,
  status: z.number().default(0),
  grpcStatus: z.number().optional(),
  milliseconds: z.number().default(0),
  requestBytes: z.number().default(0),
  responseBytes: z.number().default(0),
  decision: text,
  intention: text,
  reason: text,
  detail: text,
  route: text,
  target: text,
  endpoint: text,
  retried: z.boolean().default(false),
  traceId: text,
})
export type TapEvent = z.infer<typeof TapEvent>

/** From a proxy. `skipped`: matching requests beyond the limit. */
export const TapReport = z.object({
  tap: text,
  isFirst: z.boolean().default(false),
  events: z.array(TapEvent).max(tapLimits.eventsPerSecond).default([]),
  skipped: z.number().default(0),
})
export type TapReport = z.infer<typeof TapReport>

/** A line of the stream. `open` comes first, `attached` once from each process of a proxy, `alive` while nothing else happens. */
export const TapLine = z.object({
  kind: z.enum(['open', 'attached', 'request', 'skipped', 'alive']),
  node: z.string().optional(),
  proxy: z.string().optional(),
  request: TapEvent.optional(),
  /** Of registered proxies, or of skipped requests. */
  count: z.number().optional(),
})
export type TapLine = z.infer<typeof TapLine>

export function tapMatches({ door, caller, destination, pathPrefix, onlyFailed }: Tap, call: CallFacts, path: string): boolean {
  if (onlyFailed && call.reason === '' && call.status < 500 && call.grpcStatus <= 0) return false
  if ((door !== '' && door !== call.door) || (caller !== '' && !isSameName(caller, call.caller))) return false
  return (
    (destination === '' || isSameName(destination, call.destination) || isSameName(destination, call.target)) && path.startsWith(pathPrefix)
  )
}
