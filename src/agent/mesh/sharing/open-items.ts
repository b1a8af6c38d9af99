/** Reads what is open from the tables, for the plan of `isthmus apply` and for the report of what differs from its files. */
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { hostPort, isLoopbackHost } from '../../../lib/net/address.ts'
import { isKubernetesBuild } from '../../../lib/version.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import { mayImport } from '../../../mesh/authorization/imports.ts'
import { allowedOrigins, portTarget } from '../../../mesh/catalog/managed-service.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { shareKey } from '../../../mesh/apply/applied-files.ts'
import type { OpenItems, OpenShare } from '../../../mesh/apply/open-items.ts'
import type { ShareRow } from '../../../wire/sharing/shares.ts'
import { managedSidecars } from '../../state/catalog/pending-changes.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { appRows } from './apps.ts'
import { allShareRows } from './share-rows.ts'
import { sharingView } from './sharing-view.ts'

/** The result is not filtered by ACLs. A hidden share would look like a revoked one. */
export async function openItems(tables: Tables, datacenter: string): Promise<OpenItems> {
  const view = sharingView({ tables, datacenter })
  const entries = tables.configEntries('imported-services').value
  const importsOf = (list: 'services' | 'allPeers') =>
    Object.fromEntries(entries.flatMap(entry => (entry[list] ?? []).map(item => [nameKey(`${item.name}@${entry.name}`), item])))
  // A file's share does not depend on a sameness group, so one that only a group opens is not there yet.
  const isByGroup = (row: ShareRow) => row.Group !== undefined && row.State === 'active'
  const keyOf = (row: ShareRow) => shareKey(row.Service, `${row.Caller}@${row.Peer}`)
  // Read these before the first pause, so that they show the same revision as the shares.
  const others = {
    peers: tables
      .peerings()
      .value.flatMap(({ name, state, peerVersion }) =>
        state === 'DELETING' ? [] : { name, isKubernetes: isKubernetesBuild(peerVersion) },
      ),
    apps: appRows(view, managementAuthorizer).map(({ Name, Node, URL }) => ({ name: Name, node: Node, url: URL })),
    imports: importsOf('services'),
    allPeers: importsOf('allPeers'),
    ports: openPorts(tables),
    histories: Object.fromEntries(Array.from(tables.histories.values(), each => [each.id, each])),
  }
  const { rows } = await allShareRows({ tables, datacenter }, tables, true)
  return {
    ...others,
    shares: Object.fromEntries(rows.filter(row => !isByGroup(row)).map(row => [keyOf(row), openShare(row)])),
    groups: Object.fromEntries(rows.filter(isByGroup).map(row => [keyOf(row), row.Group!])),
  }
}

function openShare(row: ShareRow): OpenShare {
  const { Paths: paths, Methods: methods = [], Except: except } = row
  const limits = {
    requestsPerSecond: row.RequestsPerSecond,
    requestsMaxBurst: row.RequestsMaxBurst,
    maxConcurrentRequests: row.MaxConcurrentRequests,
  }
  return {
    isOpen: row.State === 'active' && row.Exported,
    isDenied: row.State === 'denied',
    terms: paths && { paths, methods, ...(except && { except }), limits },
    expiresAt: row.ExpiresAt || undefined,
    members: row.Members ?? [],
  }
}

function openPorts(tables: Tables): OpenItems['ports'] {
  const ports = managedSidecars(hostService, tables).flatMap(({ node: { node }, service }) =>
    (service.proxy.upstreams ?? []).flatMap(port => {
      const { destinationName, destinationPeer: peer = '' } = port
      if (!mayImport(storedImportsOf(peer, tables), hostService, destinationName, peer)) return []
      const address = port.localBindAddress || ipv4Loopback
      const origins = isLoopbackHost(address) ? (allowedOrigins(port) ?? []) : []
      return { target: portTarget(port), node, listen: hostPort(address, port.localBindPort ?? 0), origins }
    }),
  )
  return Object.fromEntries(Map.groupBy(ports, each => each.target))
}
