/** Says when a list may be empty only because ACLs hide its records, and how to give the command a token. */
import { giveToken, type AgentClient } from '../api-client/client.ts'
import { say, type AgentCall } from './command.ts'

/** Returns a note to print after an empty list if ACLs may have hidden records, and otherwise undefined. */
export async function hiddenRecords(client: AgentClient): Promise<string | undefined> {
  if (client.hasToken) {
    return client.wasFiltered ? `ACLs hide records from the token of this command. To use another one, ${giveToken}.` : undefined
  }
  // An agent does not tell a caller without a token that it filtered the results, so check the ACL mode instead.
  if (!client.wasFiltered && !(await deniesByDefault(client))) return undefined
  return `ACLs are on and this command has no token, so records may be hidden from it: ${giveToken}.`
}

/** Prints `text` for an empty list. If ACLs may have hidden records, also says so on standard error. */
export async function sayNone({ client, context }: AgentCall, text: string): Promise<void> {
  say(context, text)
  const hidden = await hiddenRecords(client)
  if (hidden !== undefined) context.stderr.write(`${hidden}\n`)
}

/** Returns false for a Consul agent, which has no /v1/acl/mode. */
async function deniesByDefault(client: AgentClient): Promise<boolean> {
  const found = await client.json('GET', '/v1/acl/mode').catch(() => undefined)
  return found?.Mode === 'enforce' && found.DefaultPolicy === 'deny'
}
