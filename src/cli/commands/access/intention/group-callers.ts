/** Callers in a sameness group, which commands show as `group:GROUP/NAME`. Their intentions are written only as config entries. */
import type { AgentClient } from '../../../../api-client/client.ts'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import type { IntentionJson } from '../../../../wire/api/connect.ts'

interface GroupCaller {
  group: string
  name: string
}

export function groupCallerText(group: string, name: string): string {
  return `group:${group}/${name}`
}

export function parseGroupCaller(text: string): GroupCaller | undefined {
  const [, group, name] = /^group:([^/]+)\/(.+)$/.exec(text) ?? []
  return group === undefined ? undefined : { group, name: name! }
}

/** Searches the list of all intentions, because the API's lookup of a single one has no syntax for a group. */
export async function readGroupIntention(client: AgentClient, { group, name }: GroupCaller, destination: string): Promise<IntentionJson> {
  const all = await doing('reading the intention', client.json('GET', '/v1/connect/intentions'))
  const found = all.find(
    each => isSameName(each.SourceSamenessGroup ?? '', group) && each.SourceName === name && isSameName(each.DestinationName, destination),
  )
  if (found) return found
  const source = groupCallerText(group, name)
  throw new UserError(`Intention not found with source ${JSON.stringify(source)} and destination ${JSON.stringify(destination)}`)
}
