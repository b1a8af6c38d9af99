/**
 * The formats of `isthmus tap`: the filter that it sends to the proxies of one service, and the events that they report for matching
 * requests.
 */
import * as z from 'zod'
import { isSameName } from '../names/service-name.ts'
import type { CallFacts } from './request-facts.ts'

export const tapLimits = { perService: 8, all: 64, eventsPerSecond: 100, textLength: 256 } as const

/** A tap's filter. An empty string matches every request. */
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

/** A batch of events from one proxy. `skipped` counts the matching requests that were left out, for example because of the rate limit. */
export const TapReport = z.object({
  tap: text,
  isFirst: z.boolean().default(false),
  events: z.array(TapEvent).max(tapLimits.eventsPerSecond).default([]),
  skipped: z.number().default(0),
})
export type TapReport = z.infer<typeof TapReport>

/** One line of a tap's response stream. `open` comes first, `attached` comes once from each proxy process, and `alive` is a keep-alive. */
export const TapLine = z.object({
  kind: z.enum(['open', 'attached', 'request', 'skipped', 'alive']),
  node: z.string().optional(),
  proxy: z.string().optional(),
  request: TapEvent.optional(),
  /** The number of registered proxies in an `open` line, or of skipped requests in a `skipped` line. */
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
