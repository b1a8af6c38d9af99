/**
 * The index of a blocking query. After an agent was restored or replaced, its indexes start again; a client that waited with its old, higher index
 * would miss all changes until the wait time is over.
 */
import type { Answer } from '../api-client/client.ts'
import { UserError } from '../lib/user-error.ts'

/** The X-Consul-Index of a response. */
export function indexOf({ headers }: Pick<Answer, 'headers'>): string {
  const index = headers['x-consul-index']
  if (typeof index === 'string' && /^\d+$/.test(index)) return index
  throw new UserError('the response has no X-Consul-Index; check that --http-addr is the HTTP address of an agent')
}

/** The index for the next query. Undefined if it went back, so that the agent answers at once. */
export function nextIndex(index: string, asked: string | undefined): string | undefined {
  if (asked !== undefined && BigInt(index) < BigInt(asked)) return undefined
  // With index 0 the agent would not wait.
  return index === '0' ? '1' : index
}
