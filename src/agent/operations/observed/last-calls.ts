/** The latest successful calls between a local service and the services of peers. They are part of the service's record of observations. */
import * as z from 'zod'

/** The peering is named by its id, so that a later peer of the same name inherits nothing. */
export const LastCall = z.object({ peeringId: z.string(), remote: z.string(), isInbound: z.boolean(), lastMs: z.number() })
export type LastCall = z.infer<typeof LastCall>

/** A peer can invent callers, so each peer has a limit of its own. */
const limits = { refreshMs: 60_000, perPeer: 100, perService: 1500 } as const

const keyOf = ({ peeringId, isInbound, remote }: LastCall) => `${peeringId} ${isInbound} ${remote}`

/** Returns the calls to store, or undefined if the stored ones are recent enough. A time that a wrong clock put in the future is replaced. */
export function withLastCalls(stored: readonly LastCall[], seen: readonly LastCall[], nowMs: number): LastCall[] | undefined {
  const known = new Map(stored.filter(each => each.lastMs < nowMs + limits.refreshMs).map(each => [keyOf(each), each]))
  const gainMs = (call: LastCall) => call.lastMs - (known.get(keyOf(call))?.lastMs ?? -Infinity)
  if (!seen.some(each => gainMs(each) >= limits.refreshMs)) return undefined
  for (const each of seen) if (gainMs(each) > 0) known.set(keyOf(each), each)
  const counts = new Map<string, number>()
  const hasRoom = ({ peeringId: id }: LastCall) => counts.set(id, (counts.get(id) ?? 0) + 1).get(id)! <= limits.perPeer
  return [...known.values()]
    .sort((a, b) => b.lastMs - a.lastMs)
    .filter(hasRoom)
    .slice(0, limits.perService)
}
