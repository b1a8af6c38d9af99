/** Shared by the lock and the semaphore of `isthmus lock`: their interface, reading keys, and watching them. */
import { setTimeout as delay } from 'node:timers/promises'
import { UserError } from '../../../../lib/user-error.ts'
import { indexOf, nextIndex } from '../../../blocking-query.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { keyPath, type KvView, pairsOf } from '../kv/api.ts'

export interface HeldLock {
  readonly path: string
  /** Describes the lock in messages. */
  readonly what: string
  /** Returns false if `signal` was aborted before the lock was acquired. */
  acquire(signal: AbortSignal): Promise<boolean>
  /** Resolves when the lock is lost. */
  lost(signal: AbortSignal, retries: number): Promise<void>
  release(): Promise<void>
  /** Deletes the lock's key. Returns false if another session still uses it. */
  cleanUp(): Promise<boolean>
}

export interface Found {
  views: KvView[]
  /** Index for the next blocking query. */
  index: string | undefined
}

/** Wait time of a blocking query. */
const wait = '15s'
/** Delay before retrying a lock that has no holder, but is still blocked by the lock-delay of its former session. */
export const lockDelayRetryMs = 5000
const monitorRetryMs = 1000

export async function read(
  client: AgentClient,
  key: string,
  query: Record<string, string | undefined>,
  signal?: AbortSignal,
): Promise<Found> {
  const answer = await client.call('GET', keyPath(key), { query: { wait, ...query }, signal }, [404])
  const views = pairsOf(client, answer)
  return { views, index: nextIndex(indexOf(answer), query['index']) }
}

/** Runs `work`. If `signal` is aborted, returns undefined instead of throwing. */
export async function unlessAborted<T>(signal: AbortSignal, work: () => Promise<T>): Promise<T | undefined> {
  try {
    return signal.aborted ? undefined : await work()
  } catch (error) {
    if (signal.aborted) return undefined
    throw error
  }
}

/** Watches the keys until the lock is lost. If the agent does not answer, it is asked up to `retries` more times. */
export async function untilLost(
  look: (index: string | undefined) => Promise<{ ours: boolean; index: string | undefined }>,
  signal: AbortSignal,
  retries: number,
): Promise<void> {
  let index: string | undefined
  let failures = 0
  while (!signal.aborted) {
    try {
      const found = await look(index)
      if (!found.ours) return
      index = found.index
      failures = 0
    } catch (error) {
      // Drop the index: the next response may come from another agent, or from one whose indexes have restarted.
      index = undefined
      failures += 1
      if (signal.aborted || !(error instanceof UserError) || failures > retries) return
      await unlessAborted(signal, () => delay(monitorRetryMs, undefined, { signal }))
    }
  }
}
