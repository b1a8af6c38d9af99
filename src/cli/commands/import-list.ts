/** `isthmus import` without flags: lists the imports. */
import type { AgentClient } from '../../api-client/client.ts'
import { doing } from '../../api-client/errors.ts'
import { mayImport } from '../../mesh/imports.ts'
import { checkFormat, say, table, type AgentCall } from '../command.ts'

interface Entry {
  Name: string
  Services?: { Name: string; Callers?: string[]; Hosts?: string[] }[]
}

/** Returns a function that gives a caller which may call a service of the peer: `usual` if possible, and undefined if there is none. */
export async function importCallers(client: AgentClient, peer: string): Promise<(service: string, usual: string) => string | undefined> {
  // A server of an earlier release does not know the kind.
  const stored = await client.json<Entry[]>('GET', '/v1/config/imported-services').catch(() => [])
  const entries = stored.map(({ Name, Services = [] }) => ({
    name: Name,
    services: Services.map(each => ({ name: each.Name, callers: each.Callers ?? [] })),
  }))
  const listed = entries.flatMap(({ services }) => services.flatMap(each => each.callers))
  return (service, usual) => [usual, ...listed].find(caller => mayImport(entries, caller, service, peer))
}

export async function listImports({ client, flags, context }: AgentCall<{ format: string }>): Promise<void> {
  const entries = await doing('listing imports', client.json<Entry[]>('GET', '/v1/config/imported-services'))
  if (checkFormat(flags.format) === 'json') return say(context, JSON.stringify(entries))
  if (entries.length === 0) return say(context, 'No imports, so every local service may call what a peer shares with it.')
  const rows = entries.flatMap(({ Name: peer, Services = [] }) =>
    Services.map(({ Name, Callers = [], Hosts = [] }) => [`${Name}@${peer}`, Callers.join(', ') || '-', Hosts.join(', ') || '-']),
  )
  say(context, table([['Service', 'Callers', 'Hosts'], ...rows]))
}
