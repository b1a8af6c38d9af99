/** Says when a list may be empty only because ACLs hide its records, and how to give the command a token. */
import { giveToken, type AgentClient } from '../api-client/client.ts'
import { say, type AgentCall } from './command.ts'

/** To print after an empty list; undefined if nothing is hidden. */
export async function hiddenRecords(client: AgentClient): Promise<string | undefined> {
  if (client.hasToken) {
    return client.wasFiltered ? `ACLs hide records from the token of this command. To use another one, ${giveToken}.` : undefined
  }
  // An agent does not tell callers without a token that it left records out.
  if (!client.wasFiltered && !(await deniesByDefault(client))) return undefined
  return `ACLs are on and this command has no token, so records may be hidden from it: ${giveToken}.`
}

/** Prints `text` for an empty list, and to standard error that records may be hidden. */
export async function sayNone({ client, context }: AgentCall, text: string): Promise<void> {
  say(context, text)
  const hidden = await hiddenRecords(client)
  if (hidden !== undefined) context.stderr.write(`${hidden}\n`)
}

/** Agents of Consul do not have this endpoint. */
async function deniesByDefault(client: AgentClient): Promise<boolean> {
  const found = await client.json<{ Mode?: string; DefaultPolicy?: string }>('GET', '/v1/acl/mode').catch(() => undefined)
  return found?.Mode === 'enforce' && found.DefaultPolicy === 'deny'
}
