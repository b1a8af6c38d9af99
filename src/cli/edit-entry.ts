/** Changes part of a config entry with check-and-set, and retries if the entry was changed concurrently. */
import { apiPath } from '../api-client/api-path.ts'
import type { AgentClient } from '../api-client/client.ts'
import { UserError } from '../lib/user-error.ts'

/** An attempt fails only if another writer has succeeded, so this many concurrent commands all succeed. */
const maxAttempts = 50

/** `edit` gets the entry as the HTTP API returns it, and returns the fields to replace, or undefined to write nothing. */
export async function editEntry<Entry extends object>(
  client: AgentClient,
  Kind: string,
  Name: string,
  edit: (entry: Partial<Entry>) => Entry | undefined,
): Promise<void> {
  for (let attempt = 0; attempt < maxAttempts; attempt += 1) {
    const { status, body } = await client.call('GET', apiPath('/v1/config/:kind/:name', Kind, Name), {}, [404])
    const found: object = status === 404 ? { Kind, ...(Kind !== 'mesh' && { Name }) } : client.parse(body)
    const entry: Partial<Entry> & { ModifyIndex?: number } = found
    const members = edit(entry)
    const query = { cas: entry.ModifyIndex ?? 0 }
    if (members === undefined || (await client.json('PUT', '/v1/config', { query, body: { ...entry, ...members } }))) return
  }
  throw new UserError('config entry was changed while attempting to update; run the command again')
}
