/** Ends long requests and streams when their token is deleted, expires or loses a permission that it was granted. */
import type { Reply } from './reply.ts'
import type { CommonCall } from './route.ts'

const noteEveryMs = 60_000

/** Calls `end` once, as soon as the caller has lost a permission, which may be at once. */
function onRevoked({ caller, unfiltered }: Pick<CommonCall, 'caller' | 'unfiltered'>, end: (reason: unknown) => void): { close(): void } {
  if (caller.topics.length === 0) return { close() {} }
  const reauthorize = () => {
    try {
      caller.renew()
    } catch (reason) {
      subscription.close()
      end(reason)
    }
  }
  const subscription = unfiltered.subscribe(() => caller.topics, reauthorize)
  reauthorize()
  return subscription
}

/** Reauthorizes the caller now, for a stream that cannot wait to be notified of a revocation. */
export function isStillAllowed({ caller }: Pick<CommonCall, 'caller'>): boolean {
  try {
    caller.renew()
    return true
  } catch {
    return false
  }
}

/** Waits for an event that is not a change of the tables. Throws "Permission denied" as soon as the caller loses a permission. */
export async function whileAllowed<T>(call: CommonCall, wait: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const revoked = new AbortController()
  let denial: { reason: unknown } | undefined
  const watching = onRevoked(call, reason => {
    denial = { reason }
    revoked.abort()
  })
  try {
    const found = await wait(AbortSignal.any([call.signal, revoked.signal]))
    if (denial) throw denial.reason
    return found
  } finally {
    watching.close()
  }
}

/** Adds the header that says that ACLs filtered the results. For a stream, closes the response when its caller loses a permission. */
export function guardedReply(reply: Reply, call: CommonCall): Reply {
  if (reply.kind === 'stream') {
    return {
      ...reply,
      start(response) {
        const watching = onRevoked(call, () => response.destroy())
        const noting = setInterval(() => call.caller.noteAgain(), noteEveryMs).unref()
        response.once('close', () => {
          watching.close()
          clearInterval(noting)
        })
        reply.start(response)
      },
    }
  }
  if (call.method !== 'GET' || !call.caller.isToldOfHidden) return reply
  return { ...reply, headers: { ...reply.headers, 'X-Consul-Results-Filtered-By-Acls': 'true' } }
}
