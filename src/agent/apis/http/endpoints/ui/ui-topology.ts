/**
 * The topology page of a service: its upstreams and downstreams, from registered proxies and ingress gateways, and whether intentions allow the
 * calls.
 */
import { compareText } from '../../../../../lib/collections/order.ts'
import { forEachInSlices, mapInSlices } from '../../../../../lib/time/slices.ts'
import { aggregateStatus } from '../../../../../mesh/catalog/check.ts'
import { decidingIntention } from '../../../../../mesh/config/intention.ts'
import { otherPartition } from '../../../../../mesh/names/partition-name.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import { leadsToService, type NodeService } from '../../../../../mesh/catalog/service.ts'
import { entriesTo } from '../../../../state/catalog/entries/intention-entries.ts'
import type { ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { ingressGateways } from '../../../../state/catalog/entries/ingress-gateways.ts'
import type { ReadSet } from '../../../../state/catalog/tables/read-set.ts'
import { encodeSummary, summaryOf } from './ui-summary.ts'

interface Context {
  /** What the caller may read. Used for the details of each service. */
  tables: ReadTables
  /** All data. Used to find the neighbours and the intentions between them. */
  unfiltered: ReadTables
  sees: (service: string) => boolean
  datacenter: string
  partition: string
  defaultAllow: boolean
}

export function topology(service: string, context: Context, reads: ReadSet): Record<string, unknown> {
  const { tables, unfiltered } = context
  const proxies = [...reads.read(unfiltered.services()).keys()]
    .flatMap(name => reads.read(unfiltered.instances(name)).map(each => each.service))
    .filter(each => each.kind === 'connect-proxy')
  const upstreams = new Set(proxies.filter(each => isOf(each, service)).flatMap(each => localUpstreams(each, context)))
  const downstreams = new Set(
    proxies.filter(each => localUpstreams(each, context).includes(service)).map(each => each.proxy.destinationServiceName!),
  )
  for (const gateway of ingressGateways(unfiltered, service, reads)) downstreams.add(gateway)
  const item = (name: string, source: string, destination: string) => ({
    ...encodeSummary(summaryOf(name, tables, reads), 'plain'),
    Source: 'proxy-registration',
    Intention: intentionOf(source, destination, context, reads),
  })
  const own = reads.read(unfiltered.connectInstances(service))
  const visible = (name: string) => context.sees(name)
  return {
    Protocol: reads.read(tables.protocol(service)),
    TransparentProxy: own.length > 0 && own.every(each => each.service.proxy.mode === 'transparent'),
    Upstreams: [...upstreams]
      .filter(visible)
      .sort(compareText)
      .map(name => item(name, service, name)),
    Downstreams: [...downstreams]
      .filter(visible)
      .sort(compareText)
      .map(name => item(name, name, service)),
  }
}

function isOf(proxy: NodeService, service: string): boolean {
  return isSameName(proxy.proxy.destinationServiceName ?? '', service)
}

function localUpstreams(proxy: NodeService, { datacenter, partition }: Context): string[] {
  if (!proxy.proxy.destinationServiceName) return []
  return (proxy.proxy.upstreams ?? [])
    .filter(each => leadsToService(each) && !each.destinationPeer && (!each.datacenter || each.datacenter === datacenter))
    .filter(each => otherPartition(each.destinationPartition, partition) === undefined)
    .map(each => each.destinationName)
}

function intentionOf(source: string, destination: string, { unfiltered, defaultAllow }: Context, reads: ReadSet): unknown {
  const entries = reads.read(entriesTo(unfiltered, destination))
  const intention = decidingIntention(entries, source, destination, defaultAllow ? 'allow' : 'deny')
  const hasPermissions = (intention?.permissions ?? []).length > 0
  return {
    Allowed: intention ? !hasPermissions && intention.action === 'allow' : defaultAllow,
    HasPermissions: hasPermissions,
    ExternalSource: intention?.meta?.['external-source'] ?? '',
    HasExact: intention !== undefined && intention.sourceName === source && isSameName(intention.destinationName, destination),
    DefaultAllow: defaultAllow,
  }
}

interface Count {
  Name?: string
  Total: number
  Passing: number
  Warning: number
  Critical: number
}

/** Counts nodes, instances and checks by status. */
export async function overview(tables: ReadTables): Promise<{ Nodes: Count[]; Services: Count[]; Checks: Count[] }> {
  const nodes = emptyCount()
  for (const { node } of tables.nodes().value) add(nodes, aggregateStatus(tables.checksOfInstance(node, '')))
  const services = await mapInSlices(tables.services().value.keys(), name => {
    const count: Count = { Name: name, ...emptyCount() }
    for (const { checks } of tables.instances(name).value) add(count, aggregateStatus(checks))
    return count
  })
  const checks = new Map<string, Count>()
  await forEachInSlices(tables.checksInState('any').value, ({ name, status }) => {
    let count = checks.get(name)
    if (!count) checks.set(name, (count = { Name: name, ...emptyCount() }))
    add(count, status)
  })
  const byName = (a: Count, b: Count) => compareText(a.Name ?? '', b.Name ?? '')
  return { Nodes: [nodes], Services: services.sort(byName), Checks: [...checks.values()].sort(byName) }
}

function emptyCount(): Count {
  return { Total: 0, Passing: 0, Warning: 0, Critical: 0 }
}

function add(count: Count, status: string): void {
  count.Total += 1
  if (status === 'passing') count.Passing += 1
  else if (status === 'warning') count.Warning += 1
  else count.Critical += 1
}
