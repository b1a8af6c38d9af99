/**
 * Shows the imported services with the terms on which each peer shares them (access, limits and expiry): as the list of `isthmus import`,
 * and as findings of `isthmus check`.
 */
import type { AgentClient } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { listed } from '../../../lib/text/listed.ts'
import { nearName } from '../../../lib/text/near-name.ts'
import { pagesText } from '../../../mesh/match/allowed-origin.ts'
import { coversService, servicesOverlap } from '../../../mesh/names/imported-hosts.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { importsPath, type ImportRow, isShared } from '../../../wire/sharing/imports.ts'
import { checkFormat, say, table, type AgentCall } from '../../command.ts'
import { printNotes } from '../../known-names.ts'
import { printRevocations } from './revocation-list.ts'

export const shareTexts = { expired: 'expired', withdrawn: 'withdrawn', none: 'not shared', unknown: 'unknown' } as const

export async function listImports(call: AgentCall<{ format: string }>): Promise<void> {
  const wanted = call.args.flatMap(each => each.split(',')).map(each => nameKey(each).split('@'))
  const isWanted = (test: (service: string, peer?: string) => boolean) =>
    wanted.length === 0 || wanted.some(([service = '', peer]) => test(service, peer))
  const all = await doing('listing imports', call.client.json('GET', importsPath))
  await printImports(
    call,
    all.filter(row => isWanted((service, peer = row.Peer) => coversService(service, row.Service) && peer === row.Peer)),
  )
  if (call.flags.format === 'json') return
  await printRevocations(
    call,
    row =>
      row.Kind === 'import' &&
      isWanted((service, peer = row.Peer) => servicesOverlap(service, row.Service) && [peer, '*'].includes(row.Peer)),
  )
}

async function printImports(
  { client, flags, args, context, sameAgent }: AgentCall<{ format: string }>,
  rows: readonly ImportRow[],
): Promise<void> {
  if (checkFormat(flags.format) === 'json') return say(context, JSON.stringify(rows))
  if (rows.length === 0)
    return say(
      context,
      `No imports${args.length > 0 ? ` of ${args.join(', ')}` : ''}. To add one: isthmus import SERVICE@PEER --for SERVICE${sameAgent}`,
    )
  const cells = rows.map(row => [
    `${row.Service}@${row.Peer}`,
    `${row.Caller}${row.IsRevoked ? ' (revoked)' : row.Consent === 'refused' ? ' (not imported)' : row.IsFromAllPeers ? ' (from all peers)' : ''}`.trim() ||
      '-',
    row.Hosts.join(', ') || '-',
    row.Share === 'active' ? row.Access : shareTexts[row.Share],
    [row.Limits, row.PeerLimits && `cluster: ${row.PeerLimits}`].filter(Boolean).join('; ') || '-',
    row.EndsAt || (row.Share === 'active' ? 'never' : '-'),
  ])
  say(context, table([['Service', 'Caller', 'Hosts', 'Access', 'Limits per instance', 'Ends'], ...cells.map(row => row.map(visible))]))
  for (const line of originLines(rows)) say(context, line)
  const peersWith = (test: (row: ImportRow) => boolean) => [...new Set(rows.filter(test).map(row => row.Peer))]
  const peerings = await client.json('GET', '/v1/peerings')
  const isDisconnected = (peer: string) => peerings.some(({ Name, State }) => Name === peer && State !== 'ACTIVE')
  printNotes(context, [
    ...peersWith(row => row.Share === 'active' && isDisconnected(row.Peer)).map(
      peer => `${peer} is not connected, so these are the last terms that it has sent; see: isthmus check`,
    ),
    ...peersWith(row => row.IsForAll === true).map(
      peer => `where ${peer} shares with all your services, it may still deny single ones, which its terms never show`,
    ),
    ...rows.flatMap(({ Service, Caller, ExceptedPeers }) =>
      ExceptedPeers ? `the import of ${Service}@* for ${Caller} does not apply to ${listed(ExceptedPeers)}` : [],
    ),
    ...peersWith(row => row.Consent === 'open').map(peer => `${peer} has no imports, so every local service may call what it shares`),
    ...peersWith(row => row.Share === 'unknown' && row.Peer !== '*').map(
      peer => `${peer} has sent no terms: it is not connected, runs Consul, or hides them`,
    ),
  ])
}

/** Returns one sentence for each service whose imports admit web pages. */
export function originLines(rows: readonly ImportRow[]): string[] {
  const lines = rows.flatMap(({ Service, Peer, AllowedOrigins }) =>
    AllowedOrigins ? visible(`The import of ${Service}@${Peer} admits ${pagesText(AllowedOrigins)}.`) : [],
  )
  return [...new Set(lines)]
}

/** Returns a note for each newly imported service that the peer does not share. This is not an error, because the peer may share it later. */
export async function unsharedNotes(client: AgentClient, peer: string, services: readonly string[]): Promise<string[]> {
  const rows = (await readImports(client)).filter(row => row.Peer === peer)
  const shared = rows.filter(isShared).map(row => row.Service)
  return services.flatMap(name => {
    if (rows.length === 0 || shared.some(each => coversService(name, each))) return []
    if (rows.some(row => row.Service === nameKey(name) && (row.Share === 'expired' || row.Share === 'withdrawn')))
      return visible(`the share of ${name}@${peer} has ended; ask the operator of ${peer} to renew it`)
    const near = nearName(name, shared)
    return visible(`${peer} does not share ${name} with this cluster yet${near === undefined ? '' : `; did you mean ${near}?`}`)
  })
}

/** Returns an empty list if the token may not read the imports. */
export function readImports(client: AgentClient): Promise<ImportRow[]> {
  return client.json('GET', importsPath).catch(() => [])
}

/** Returns a local service that may call `service`, preferring `usual`. Returns undefined if the imports allow no caller. */
export function allowedCaller(rows: readonly ImportRow[], service: string, usual: string): string | undefined {
  const own = rows.filter(row => row.Service === nameKey(service))
  if (own.every(row => row.Consent === 'open')) return usual
  const caller = own.find(row => row.Consent !== 'refused')?.Caller
  return caller === '*' ? usual : caller
}
