/** The servers' part of closing the ports of `import --listen` (agent/apps/README.md). */
import { groupBy } from '../../lib/collections/group-by.ts'
import { portLine, portTarget } from '../../mesh/catalog/managed-service.ts'
import type { Upstream } from '../../mesh/catalog/service.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { importDiff, withExceptions, withoutParts } from '../../mesh/sharing/import-items.ts'
import type { ConfigEntries } from '../catalog/entries/config-entries.ts'
import { managedSidecars, putPending } from '../catalog/pending-changes.ts'
import type { ImportedServices } from '../../mesh/config/imported-services.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { PortOwners } from '../catalog/port-owners.ts'

export interface ClosedPort {
  node: string
  port: Upstream
}

/**
 * Closes the ports of all hosts that lead to these services of a peer, or to any if `services` is empty. The same transaction withdraws
 * their imports for `host`, including those from all peers. `diff` describes the change of the imports.
 */
export async function closePorts(
  { peer, services, isDryRun }: { peer: string; services: readonly string[]; isDryRun?: boolean | undefined },
  tables: Tables,
  writers: { configEntries: ConfigEntries; portOwners: PortOwners },
): Promise<{ closed: ClosedPort[]; diff: string[] }> {
  const isNamed = (service: string) => services.length === 0 || services.some(each => isSameName(each, service))
  const peering = tables.peering(peer).value
  const isPeer = peering !== undefined && !peering.guest
  let [closed, diff]: [ClosedPort[], string[]] = [[], []]
  const edit = (stored: (name: string) => ImportedServices | undefined) => {
    const [own, common] = [stored(peer), isPeer ? stored('*') : undefined]
    const kept = own?.services.flatMap(item => (isNamed(item.name) ? withoutParts(item, { callers: [hostService] }) : item)) ?? []
    const edited = [
      ...(own ? [{ ...own, services: kept }] : []),
      ...(common ? [withExceptions(common, { peer, services, callers: [hostService] })] : []),
    ]
    const diffOf = (entry: ImportedServices) => importDiff(entry.name, stored(entry.name), entry)
    diff = edited.flatMap(diffOf)
    return edited.filter(each => diffOf(each).length > 0)
  }
  const alongside = () => {
    closed = managedSidecars(hostService, tables).flatMap(({ node: { node }, service }) =>
      (service.proxy.upstreams ?? []).flatMap(port =>
        port.destinationPeer === peer && isNamed(port.destinationName) ? { node, port } : [],
      ),
    )
    const writes = [...groupBy(closed, each => each.node)]
      .slice(0, maxNodes)
      .map(([node, ports]) => putPending(node, { service: hostService, closedPorts: ports.map(each => portTarget(each.port)) }, tables))
    return { ops: writes.flatMap(each => each.ops), compare: writes.flatMap(each => each.compare) }
  }
  await writers.configEntries.changeImports(edit, { isDryRun, alongside })
  if (!isDryRun) for (const { port } of closed) await writers.portOwners.record(port)
  if (!isDryRun && new Set(closed.map(each => each.node)).size > maxNodes) await closePorts({ peer, services }, tables, writers)
  return { closed, diff }
}

/** etcd allows 128 conditions in a transaction, so further hosts follow in another one. */
const maxNodes = 50

/** `askedNode` is the node of the agent that got the request. */
export function closedPortLine({ node, port }: ClosedPort, askedNode: string): string {
  return `${portLine(port)}${isSameName(node, askedNode) ? '' : `, on ${node}`}`
}
