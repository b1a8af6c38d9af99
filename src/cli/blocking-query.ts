/**
 * Tracks the index of a blocking query. An agent that was restored or replaced may restart its indexes. A client that kept waiting with its
 * old, higher index would miss all changes until the wait time is over.
 */
import type { Answer } from '../api-client/client.ts'
import { UserError } from '../lib/user-error.ts'

/** The X-Consul-Index of a response. */
export function indexOf({ headers }: Pick<Answer, 'headers'>): string {
  const index = headers['x-consul-index']
  if (typeof index === 'string' && /^\d+$/.test(index)) return index
  throw new UserError('the response has no X-Consul-Index; check that --http-addr is the HTTP address of an agent')
}

/**
 * Returns the index to send with the next query. Returns undefined if the agent's index has decreased, so that the next query does not
 * block.
 */
export function nextIndex(index: string, asked: string | undefined): string | undefined {
  if (asked !== undefined && BigInt(index) < BigInt(asked)) return undefined
  // With index 0 the agent would not wait.
  return index === '0' ? '1' : index
}
