/**
 * Filters the in-memory tables by the ACL token of one proxy. Services that the token may not read have no endpoints, except the proxy's
 * own service. Data that authorizes requests, such as intentions, is never left out.
 */
import { managementAuthorizer, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { Reading } from '../../state/catalog/tables/topics.ts'
import { mayReadInstance, missingFor, needsOfInstance } from '../../state/catalog/tables/visible-tables.ts'
import type { SnapshotTables } from './snapshot-builder.ts'

/** The present permissions of a token, and the topics that they depend on. */
export interface TokenView {
  authorizer: Authorizer
  topics: readonly string[]
  /** True in the ACL mode `report`, in which nothing is left out. */
  overlooks?: boolean
  /** Called with the permissions without which endpoints are left out, or would be if `overlooks` were false. */
  onHidden?: (missing: readonly Permission[]) => void
}

/** `own` is the sidecar's service or the gateway's name. Its instances are always visible. */
export function tokenTables(tables: SnapshotTables, { authorizer, topics, overlooks, onHidden }: TokenView, own: string): SnapshotTables {
  const visible = (reading: Reading<CheckServiceNode[]>): Reading<CheckServiceNode[]> => {
    const sees = (each: CheckServiceNode) => isOwn(each, own) || mayReadInstance(authorizer, each)
    const hidden = authorizer === managementAuthorizer ? [] : reading.value.filter(each => !sees(each))
    if (hidden.length > 0) onHidden?.(missingFor(authorizer, hidden, needsOfInstance))
    const value = hidden.length === 0 || overlooks ? reading.value : reading.value.filter(sees)
    return { value, index: Math.max(reading.index, tables.indexOf(topics)), topics: [...reading.topics, ...topics] }
  }
  // The token of a proxy may read all imported services.
  const ifVisible = <T>(reading: Reading<T>, name: { service: string; peer: string } | undefined): Reading<T | undefined> => {
    const isVisible = overlooks || name?.peer !== '' || authorizer.allows('service', 'read', name.service)
    return { ...reading, value: isVisible ? reading.value : undefined, topics: [...reading.topics, ...topics] }
  }
  return {
    partitionName: tables.partitionName,
    revocations: () => tables.revocations(),
    // Other partitions' exports are not filtered. A proxy's token may write a service, and so may read all imports (`allowsImported`).
    foreign: name => tables.foreign(name),
    partitions: () => tables.partitions(),
    nodeServices: node => tables.nodeServices(node),
    services: () => tables.services(),
    instances: (service, peer) => visible(tables.instances(service, peer)),
    connectInstances: (service, peer) => visible(tables.connectInstances(service, peer)),
    gateways: () => visible(tables.gateways()),
    // Not filtered: the restart IDs are random and identify no gateway.
    gatewayRestarts: () => tables.gatewayRestarts(),
    configEntry: (kind, name) => tables.configEntry(kind, name),
    configEntries: tables.configEntries.bind(tables),
    defaultGroup: () => tables.defaultGroup(),
    exportsFor: peer => tables.exportsFor(peer),
    indexOf: given => tables.indexOf(given),
    protocol: service => tables.protocol(service),
    peering: name => tables.peering(name),
    peerings: () => tables.peerings(),
    externalNames: () => tables.externalNames(),
    suspensions: () => tables.suspensions(),
    drain: peer => tables.drain(peer),
    stops: service => tables.stops(service),
    pendingChanges: tables.pendingChanges,
    trustBundle: peer => tables.trustBundle(peer),
    importedServices: peer => tables.importedServices(peer),
    importedName: (service, peer) => tables.importedName(service, peer),
    importedNames: peer => tables.importedNames(peer),
    preparedQueries: () => tables.preparedQueries(),
    virtualIp: (service, peer?: string) => ifVisible(tables.virtualIp(service, peer), { service, peer: peer ?? '' }),
    // Not filtered: derived-addresses.ts reveals only the names that the proxy can call.
    reservations: tables.reservations,
    clusterIps: () => tables.clusterIps(),
    pod: address => tables.pod(address),
    virtualIpOwners: () => tables.virtualIpOwners(),
    virtualPorts() {
      const all = tables.virtualPorts()
      const value = all.value.filter(each => overlooks || authorizer.allows('service', 'read', each.name))
      return { ...all, value, topics: [...all.topics, ...topics] }
    },
    virtualIpOwner(address) {
      const owner = tables.virtualIpOwner(address)
      return ifVisible(owner, owner.value)
    },
  }
}

function isOwn({ service }: CheckServiceNode, own: string): boolean {
  return service.peerName === '' && isSameName(service.proxy.destinationServiceName || service.service, own)
}
