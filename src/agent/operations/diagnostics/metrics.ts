/** Mesh metrics that a server computes from its tables at each scrape. Every server exposes them, so a change of leader leaves no gap. */
import { type Clock, systemClock } from '../../../lib/clock.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import { inTime } from '../../../lib/time/abort.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { Peering } from '../../../mesh/peering/peering.ts'
import { skewLimitsMs, type Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { CaCondition } from '../../identity/ca/condition.ts'
import { describeCertificate } from '../../mesh/peering/guest-certificates.ts'
import { guestsOf } from '../../state/catalog/guest-list.ts'
import { caProblems } from './ca-problems.ts'
import { closedUpstreams } from '../../mesh/traffic/closed-upstreams.ts'
import type { NodeClocks } from '../../mesh/traffic/node-clocks.ts'
import { exportsSidecars, gatewaysOf, isProxyDown, peersCalledBy, registeredProxies } from '../../mesh/traffic/registered-proxies.ts'
import { rootExpiryMs } from './peer-problems.ts'

export interface MeshPart {
  tables: Tables
  peerings: { list(): { value: Peering[] } }
  traffic: { clocks: Pick<NodeClocks, 'list'>; knownCauses(): Promise<Problem[]> }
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
  const gauge = (name: string, help: string, labelNames: string[], read: () => Series[] | Promise<Series[]>) =>
    new Gauge({
      name,
      help,
      labelNames,
      registers: [registry],
      async collect() {
        const series = await read()
        this.reset()
        for (const [labels, value] of series) this.set(labels, value)
      },
    })
  const gaugeByPartition = (name: string, help: string, labelNames: string[], read: (part: MeshPart) => Series[] | Promise<Series[]>) =>
    gauge(name, help, [...labelNames, 'partition'], async () => {
      const all = await read(options)
      for (const part of options.partitions?.() ?? []) {
        const partition = part.tables.partitionName
        if (partition !== defaultPartition) for (const [labels, value] of await read(part)) all.push([{ ...labels, partition }, value])
      }
      return all
    })
  gaugeByPartition(
    'isthmus_problems',
    '1 for the problems of isthmus status, except those that only proxies or other servers report. Only the leader has it.',
    ['kind', 'severity', 'peer', 'service'],
    problemSeries,
  )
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
      tables.trustBundles().value.flatMap((bundle): Series[] => {
        const leftMs = rootExpiryMs(bundle) - options.clock.nowMs()
        return leftMs === Infinity ? [] : [[{ peer: bundle.peer }, Math.floor(leftMs / 1000)]]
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
    'isthmus_drained',
    '1 for each drained service of this cluster (peer is empty) or of a peer. The service * stands for all.',
    ['peer', 'service'],
    ({ tables }) =>
      tables.drains().value.flatMap(({ peer, services = ['*'] }) => services.map((service): Series => [{ peer, service }, 1])),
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

/** A server that is cut off from its store must still be scraped. */
const problemsMs = 2000

async function problemSeries({ traffic }: MeshPart): Promise<Series[]> {
  const problems = await inTime(systemClock, problemsMs, traffic.knownCauses(), () => new Error('timed out')).catch(() => [
    { kind: 'store-failing', severity: 'critical', peer: '', service: '' },
  ])
  return problems.map(({ kind, severity, peer, service }) => [{ kind, severity, peer, service }, 1])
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
