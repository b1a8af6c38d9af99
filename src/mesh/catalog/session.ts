/** Sessions, which hold locks of the key-value store. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'

export const ServiceCheck = z.object({ id: z.string().default(''), namespace: z.string().default('') })

export const Session = z.object({
  id: z.string(),
  name: z.string().default(''),
  node: z.string(),
  /** How long the session's keys cannot be locked after it has ended. */
  lockDelayMs: duration('LockDelay', 'nanoseconds').default(0),
  /** Action on the session's keys when it ends: `release` or `delete`. */
  behavior: z.string().default('release'),
  /** The TTL as the client wrote it; empty for a session that only its checks can invalidate. */
  ttl: z.string().default(''),
  nodeChecks: z.array(z.string()).default([]),
  serviceChecks: z.array(ServiceCheck).nullable().default(null),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type Session = z.infer<typeof Session>

export const sessionLimits = { minTtlMs: 10_000, maxTtlMs: 24 * 3_600_000, maxLockDelayMs: 60_000, defaultLockDelayMs: 15_000 } as const

/** All checks that must pass for the session to live. */
export function checksOf(session: Pick<Session, 'nodeChecks' | 'serviceChecks'>): string[] {
  return [...session.nodeChecks, ...(session.serviceChecks ?? []).map(each => each.id)]
}
