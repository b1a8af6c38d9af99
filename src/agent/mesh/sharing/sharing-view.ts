/** The effective access of partners in one partition, as one reader may see it. A view does not follow later changes of config entries. */
import { PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { routesOf } from '../../../mesh/access/partner-routes.ts'
import type { NoteContext } from '../../../mesh/access/route-notes.ts'
import type { IncapableProxy, Term } from '../../../mesh/authorization/called-name.ts'
import { isExportedToPeer, terminatesTls, hasConsumer } from '../../../mesh/routing/exported.ts'
import { hasNewTerms } from '../../../mesh/sharing/new-terms.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { isOutdated, isXdsClient } from '../../../wire/snapshots/proxy-capabilities.ts'
import type { ProxyStream, ConcernedProxies } from '../../../wire/cluster/server-link.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { CheckServiceNode } from '../../../mesh/catalog/service.ts'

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
}

export function storedEntries(tables: Pick<Tables, 'configEntry'>): EntrySet['get'] {
  return (kind, name) => tables.configEntry(kind, name).value
}

export function sharingView(
  { tables, datacenter, mayRead = () => true, proxies = [] }: SharingSource,
  get = storedEntries(tables),
): SharingView {
  const partition = tables.partitionName
  const access = new PartnerAccess(routedEntries(get, { partition, datacenter }))
  const exports = get('exported-services', partition)
  const incapable = proxies.filter(each => each.isEnvoy || isBehind(each))
  const incapableProxy: IncapableProxy = ({ name, target, peer, term }) => {
    if (incapable.length === 0) return undefined
    const chain = access.entries.chain!(name)!
    const isGuest = tables.peering(peer).value?.guest !== undefined
    const terminates = (gateway: CheckServiceNode) => isGuest || terminatesTls(chain, gateway.service.proxy.config)
    const streamsOf = (instances: readonly CheckServiceNode[]) =>
      incapable.filter(({ node, proxyId }) => instances.some(each => each.node.node === node && each.service.id === proxyId))
    const gateways = tables.gateways().value
    // An Envoy gateway serves no guests.
    const terminating = streamsOf(gateways.filter(terminates)).filter(each => !isGuest || !each.isEnvoy)
    const sidecars = streamsOf(tables.connectInstances(target).value)
    const editsRequests = routesOf(name, chain).some(each => each.editsRequests)
    const isNew = hasNewTerms(get('service-intentions', name))
    return failingProxy(term, isNew, { terminating, sidecars, isPassedThrough: !gateways.every(terminates), editsRequests })
  }
  return { tables, access, mayRead, incapableProxy, isExported: (service, peer) => isExportedToPeer(exports, service, peer) }
}

const isBehind = ({ capabilities }: ProxyStream) => isOutdated(capabilities)

/** The proxies on a route that are Envoys or have not been upgraded. */
interface RouteProxies {
  terminating: readonly ProxyStream[]
  sidecars: readonly ProxyStream[]
  /** True if some gateway does not terminate TLS. */
  isPassedThrough: boolean
  editsRequests: boolean
}

function failingProxy(
  term: Term,
  isNew: boolean,
  { terminating, sidecars, isPassedThrough, editsRequests }: RouteProxies,
): ReturnType<IncapableProxy> {
  const isJwtOrQuota = term === 'jwt' || term === 'quota'
  const lacks = (proxy: ProxyStream) => isBehind(proxy) && (isJwtOrQuota || isXdsClient(proxy.capabilities))
  const outdated = (proxy: string) => ({
    text: `${proxy} or its agent has not been upgraded`,
    refusesCalls: isNew && isJwtOrQuota,
  })
  const isLeftToTarget = isJwtOrQuota || isPassedThrough
  const hasEnvoyGateway = terminating.some(each => each.isEnvoy)
  if (terminating.some(lacks)) return outdated('a mesh gateway')
  if ((isLeftToTarget && sidecars.some(lacks)) || (hasEnvoyGateway && sidecars.some(isBehind))) return outdated('a sidecar there')
  const isBeyondEnvoy = isJwtOrQuota || (term === 'paths' && hasEnvoyGateway && editsRequests)
  return isBeyondEnvoy && sidecars.length > 0 ? { text: 'a sidecar there is an Envoy', refusesCalls: term !== 'quota' } : undefined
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
