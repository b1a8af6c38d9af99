/** Mesh metrics that a server computes from its tables at each scrape. Every server exposes them, so a change of leader leaves no gap. */
import { X509Certificate } from 'node:crypto'
import type { Clock } from '../../lib/clock.ts'
import { Gauge, type Registry } from '../../lib/metrics.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import type { Peering } from '../../mesh/peering/peering.ts'
import { skewLimitsMs } from '../../mesh/records/traffic-summary.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { CaCondition } from '../ca/condition.ts'
import { describeCertificate } from '../peering/guest-certificates.ts'
import { guestsOf } from '../catalog/guest-list.ts'
import { caProblems } from './ca-problems.ts'
import { closedUpstreams } from '../traffic/closed-upstreams.ts'
import type { NodeClocks } from '../traffic/node-clocks.ts'
import { exportsSidecars, gatewaysOf, isProxyDown, peersCalledBy, registeredProxies } from '../traffic/registered-proxies.ts'

export interface MeshPart {
  tables: Tables
  peerings: { list(): { value: Peering[] } }
  traffic: { clocks: Pick<NodeClocks, 'list'> }
}

/** The inherited `tables` and `peerings` belong to the partition `default`. */
export interface MeshMetricsOptions extends MeshPart {
  /** The other partitions; `default` is skipped if it is among them. Their series have the label `partition`. */
  partitions?: () => Iterable<MeshPart>
  ca: { readonly condition: CaCondition }
  clock: Clock
}

type Series = [labels: Record<string, string>, value: number]

export function meshMetrics(registry: Registry, options: MeshMetricsOptions): void {
  const gauge = (name: string, help: string, labelNames: string[], read: () => Series[]) =>
    new Gauge({
      name,
      help,
      labelNames,
      registers: [registry],
      collect() {
        this.reset()
        for (const [labels, value] of read()) this.set(labels, value)
      },
    })
  const gaugeByPartition = (name: string, help: string, labelNames: string[], read: (part: MeshPart) => Series[]) =>
    gauge(name, help, [...labelNames, 'partition'], () => [
      ...read(options),
      ...[...(options.partitions?.() ?? [])].flatMap(part => {
        const partition = part.tables.partitionName
        return partition === defaultPartition ? [] : read(part).map(([labels, value]): Series => [{ ...labels, partition }, value])
      }),
    ])
  const secondsUntil = (date: string) => Math.floor((Date.parse(date) - options.clock.nowMs()) / 1000)
  gauge('isthmus_ca_root_expiry_seconds', "Seconds until the active root of this cluster's CA expires; negative once it has.", [], () =>
    options.tables.caRoots().value.roots.flatMap(({ active, notAfter }): Series[] => (active ? [[{}, secondsUntil(notAfter)]] : [])),
  )
  gauge('isthmus_ca_issuer_expiry_seconds', 'Seconds until the certificate that signs leaves, or one above it, expires.', [], () => [
    [{}, Math.floor((options.ca.condition.signingEndMs - options.clock.nowMs()) / 1000)],
  ])
  gauge(
    'isthmus_ca_problems',
    'Problems of the CA that isthmus check reports, such as a supplied CA in the last third of its life.',
    [],
    () => [[{}, [...caProblems(options.ca.condition, options.clock.nowMs())].length]],
  )
  gaugeByPartition(
    'isthmus_peering_root_expiry_seconds',
    'Seconds until the last root in the trust bundle of the peer expires.',
    ['peer'],
    ({ tables }) =>
      tables.trustBundles().value.flatMap(({ peer, rootPems }): Series[] => {
        const left = rootPems.flatMap(pem => endOf(pem) ?? []).map(secondsUntil)
        return left.length === 0 ? [] : [[{ peer }, Math.max(...left)]]
      }),
  )
  gaugeByPartition(
    'isthmus_guest_certificate_expiry_seconds',
    'Seconds until the first pinned certificate or CA of the guest expires; negative once it has.',
    ['guest'],
    ({ tables }) =>
      guestsOf(tables).flatMap(({ name, guest }): Series[] => {
        const pems = [...guest.cas, ...guest.callers.flatMap(each => each.certificates)]
        return pems.length === 0 ? [] : [[{ guest: name }, Math.min(...pems.map(pem => secondsUntil(describeCertificate(pem).NotAfter)))]]
      }),
  )
  gaugeByPartition(
    'isthmus_node_clock_skew_seconds',
    "How far the clock of a client agent or an agentless proxy is ahead of this server's; negative if it is behind. Absent below 10 s.",
    ['node'],
    ({ traffic }) =>
      traffic.clocks.list().flatMap(([node, itsMs]): Series[] => {
        const skewMs = itsMs - options.clock.nowMs()
        return Math.abs(skewMs) < skewLimitsMs.warning ? [] : [[{ node }, Math.round(skewMs / 1000)]]
      }),
  )
  gaugeByPartition(
    'isthmus_mesh_sidecars',
    'Registered sidecars by state: down if a check of theirs or of their node is critical.',
    ['state'],
    sidecarSeries,
  )
  gaugeByPartition(
    'isthmus_mesh_gateways',
    'Mesh gateways of this cluster (peer is empty) and of its peers, up or down. Absent where there are none and none is needed.',
    ['peer', 'state'],
    gatewaySeries,
  )
  gaugeByPartition(
    'isthmus_mesh_closed_upstreams',
    'Upstreams of running sidecars that cannot be called, because the peer does not export the service or advertises no address for it, or no import allows it. Absent without any.',
    ['peer'],
    closedSeries,
  )
}

function sidecarSeries({ tables }: MeshPart): Series[] {
  const all = registeredProxies(tables).filter(({ service }) => service.kind === 'connect-proxy')
  return byState({}, all.length, all.filter(each => !isProxyDown(each)).length)
}

function gatewaySeries({ tables, peerings }: MeshPart): Series[] {
  const all = peerings.list().value
  const needed = new Set(all.length === 0 ? [] : registeredProxies(tables).flatMap(each => peersCalledBy(each, tables)))
  if (all.some(each => exportsSidecars(each, tables))) needed.add('')
  return ['', ...all.map(({ name }) => name)].flatMap(peer => {
    const { gateways, gatewaysUp } = gatewaysOf(tables, peer)
    return gateways > 0 || needed.has(peer) ? byState({ peer }, gateways, gatewaysUp) : []
  })
}

function closedSeries({ tables, peerings }: MeshPart): Series[] {
  const all = peerings.list().value
  const counts = new Map<string, number>()
  for (const { peer } of registeredProxies(tables).flatMap(each => closedUpstreams(each, tables, all)))
    counts.set(peer, (counts.get(peer) ?? 0) + 1)
  return [...counts].map(([peer, count]) => [{ peer }, count])
}

function byState(labels: Record<string, string>, all: number, up: number): Series[] {
  return [
    [{ ...labels, state: 'up' }, up],
    [{ ...labels, state: 'down' }, all - up],
  ]
}

/** Returns a certificate's expiry, or undefined if it cannot be parsed: invalid data from a peer must not fail the scrape. */
function endOf(pem: string): string | undefined {
  try {
    return new X509Certificate(pem).validTo
  } catch {
    return undefined
  }
}
