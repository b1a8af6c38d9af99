/** The effective access of partners in one partition, as one reader may see it. A view does not follow later changes of config entries. */
import { PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { routesOf } from '../../../mesh/access/partner-routes.ts'
import type { NoteContext } from '../../../mesh/access/route-notes.ts'
import type { IncapableProxy } from '../../../mesh/authorization/called-name.ts'
import { isExportedToPeer, terminatesTls, hasConsumer } from '../../../mesh/routing/exported.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { ProxyStream, ConcernedProxies } from '../../../wire/cluster/server-link.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { storedEntriesOf } from '../../state/catalog/entries/changed-tables.ts'
import { isOwnName } from '../../../mesh/routing/own-name.ts'

export interface SharingSource {
  tables: Tables
  datacenter: string
  /** Returns true if the reader may read the intentions of the service. Default: all. */
  mayRead?: NoteContext['mayRead']
  /** The connected proxies, if they are known. */
  proxies?: readonly ProxyStream[]
}

export interface SharingView extends NoteContext {
  tables: Tables
  access: PartnerAccess
  /** The name of this cluster, if its sameness groups list it as a peer. */
  ownName: string | undefined
}

export function storedEntries(tables: Pick<Tables, 'configEntry'>): EntrySet['get'] {
  return (kind, name) => tables.configEntry(kind, name).value
}

export function sharingView(
  { tables, datacenter, mayRead = () => true, proxies = [] }: SharingSource,
  get = storedEntries(tables),
): SharingView {
  const partition = tables.partitionName
  const place = storedEntriesOf(tables, datacenter)
  const ownName = isOwnName(datacenter, datacenter, place) ? datacenter : undefined
  const access = new PartnerAccess(routedEntries(get, place))
  const exports = get('exported-services', partition)
  const envoys = proxies.filter(each => each.isEnvoy)
  const incapableProxy: IncapableProxy = ({ name, target, peer, term }) => {
    const hasEnvoy = (instances: readonly CheckServiceNode[]) =>
      envoys.some(({ node, proxyId }) => instances.some(each => each.node.node === node && each.service.id === proxyId))
    if (envoys.length === 0 || !hasEnvoy(tables.connectInstances(target).value)) return undefined
    const chain = access.entries.chain!(name)!
    // An Envoy gateway serves no guests.
    const isEditedByEnvoy = () =>
      tables.peering(peer).value?.guest === undefined &&
      routesOf(name, chain).some(each => each.editsRequests) &&
      hasEnvoy(tables.gateways().value.filter(each => terminatesTls(chain, each.service.proxy.config)))
    const isBeyondEnvoy = term === 'jwt' || term === 'quota' || (term === 'paths' && isEditedByEnvoy())
    return isBeyondEnvoy ? { text: 'a sidecar there is an Envoy', refusesCalls: term !== 'quota' } : undefined
  }
  return { tables, access, ownName, mayRead, incapableProxy, isExported: (service, peer) => isExportedToPeer(exports, service, peer) }
}

/** Selects the proxies that apply the shares of these names across routes. Undefined if there are no such routes. */
export function proxiesOfRoutes(
  source: SharingSource,
  names: readonly string[],
  get = storedEntries(source.tables),
): ConcernedProxies | undefined {
  const { tables, access } = sharingView(source, get)
  const exports = get('exported-services', tables.partitionName)
  const targets = names.filter(name => hasConsumer(exports, name, () => true)).flatMap(name => access.otherTargets(name))
  if (targets.length === 0) return undefined
  const services = [...new Set([...targets, ...tables.configEntries('terminating-gateway').value.map(each => each.name)])]
  return { services, meshGateways: true, revision: 0 }
}
