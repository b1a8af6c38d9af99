/** Gives a request the sharing functions' view of the cluster, limited by its token. */
import { compareText } from '../../../lib/collections/order.ts'
import { Revocations } from '../../../mesh/revocation/revocations.ts'
import { revocationRow, type RevocationRow } from '../../../wire/sharing/revocations.ts'
import { historyId, subjectOf } from '../../../mesh/apply/history.ts'
import { writePermissions } from '../../../mesh/acl/entry-permissions.ts'
import type { ShareEntry } from '../../../mesh/sharing/shares.ts'
import { proxyKey } from '../../../wire/proxies/traffic-report.ts'
import { forgedPartnerNote } from '../diagnostics/forged-partner.ts'
import { proxyStreams } from '../../mesh/traffic/confirm-change.ts'
import type { RestrictingParts } from '../../mesh/traffic/open-restrictions.ts'
import type { AccessRequest } from './request.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { allShareRows, readsAllShares, suspensionRows } from '../../mesh/sharing/share-rows.ts'
import { type SharingSource, sharingView, proxiesOfRoutes } from '../../mesh/sharing/sharing-view.ts'
import { denyAllAuthorizer, managementAuthorizer, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { ShareRow } from '../../../wire/sharing/shares.ts'

type Reading = Pick<AccessRequest, 'agent' | 'unfiltered' | 'caller'>

export function viewerOf({ caller }: Pick<AccessRequest, 'caller'>): Authorizer {
  try {
    return caller.overlooks ? managementAuthorizer : caller.authorizer
  } catch {
    // The token is unknown, which a route that needs no token accepts. Such a caller may read nothing.
    return denyAllAuthorizer
  }
}

export function partsOf({ agent: { traffic, others, servers, openRestrictions }, unfiltered: tables }: Reading): RestrictingParts {
  return { tables, traffic, servers, openRestrictions, ...(others && { others }) }
}

/** Returns the parts with which the operations of agent/mesh/sharing store a change. */
export function sharingParts({ unfiltered: tables, agent: { configEntries, portOwners, appliedFiles } }: Reading) {
  return { tables, configEntries, portOwners, appliedFiles }
}

/** Returns the check with which `share` and `unshare` demand the client's permission for the entries that they change. */
export function permitOf({ caller }: Reading): (entries: ShareEntry[]) => ShareEntry[] {
  return entries => {
    caller.demandAll(entries.flatMap(each => writePermissions(each)))
    return entries
  }
}

export function sharingSource(call: Reading): SharingSource {
  const by = viewerOf(call)
  return { tables: call.unfiltered, datacenter: call.agent.config.datacenter, mayRead: name => by.allows('intention', 'read', name) }
}

/** Like `sharingSource`, with the proxies of all servers that apply shares across routes. Without such routes, no server is asked. */
export async function sourceWithProxies(call: Reading, names = chainNames(call.unfiltered).value): Promise<SharingSource> {
  const source = sharingSource(call)
  const concerned = proxiesOfRoutes(source, names)
  return concerned ? { ...source, proxies: (await proxyStreams(partsOf(call), concerned)).streams } : source
}

/** Lists the shares and suspensions that the client may read. */
export async function listShares(call: Reading): Promise<ShareRow[]> {
  const { rows } = await allShareRows(await sourceWithProxies(call), call.agent.tables, readsAllShares(viewerOf(call)))
  return [...rows, ...call.unfiltered.suspensions().value.flatMap(suspensionRows)]
}

/** Names the proxies of these services, and of their routes' targets, that would let a caller forge the partner's name. */
export async function forgedPartnerNotes(call: Reading, names: readonly string[]): Promise<string[]> {
  const { tables, access } = sharingView(sharingSource(call))
  const services = names.includes('*') ? [...tables.services().value.keys()] : names.flatMap(name => [name, ...access.otherTargets(name)])
  const gateways = tables.configEntries('terminating-gateway').value.map(each => each.name)
  const { streams } = await proxyStreams(partsOf(call), { services: [...services, ...gateways], meshGateways: false, revision: 0 })
  const byProxy = Map.groupBy(streams, each => proxyKey(each.node, each.proxyId))
  const notes = new Set<string>()
  for (const service of services)
    for (const { node, service: proxy } of call.agent.tables.connectInstances(service).value)
      for (const { capabilities } of byProxy.get(proxyKey(node.node, proxy.id)) ?? []) {
        const note = forgedPartnerNote(service, { node: node.node, proxy, capabilities: new Set(capabilities) }, tables)
        if (note) notes.add(`${note.text} ${note.advice}`)
      }
  return [...notes]
}

export function mayReadHistory(by: Authorizer, id: string): boolean {
  const { kind, service } = subjectOf(id)
  return kind === 'import' ? by.allows('mesh', 'read') : by.allows('intention', 'read', service)
}

export function readableRevocations(call: Reading): Revocations {
  const [by, stored] = [viewerOf(call), call.unfiltered.revocations().value]
  const readable = stored.all.filter(({ kind, service, peer }) => mayReadHistory(by, historyId(kind, service, peer)))
  return readable.length === stored.all.length ? stored : new Revocations(readable)
}

/** Lists the revocations that the client may read. Of several for the same calls, the latest is listed. */
export function listRevocations(call: Reading): RevocationRow[] {
  const rows = readableRevocations(call).all.map(each => revocationRow(each, call.unfiltered.partitionName))
  return [...new Map(rows.map(each => [each.Text, each])).values()].sort((a, b) => compareText(a.Text, b.Text))
}
