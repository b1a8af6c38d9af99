/**
 * Metrics of peerings. Labels are the operator's local name of the peer and values from closed lists, never text sent by a peer. Imported
 * services are therefore reported as a count and by the oldest age.
 */
import { Counter, Gauge, type Registry } from '../../../lib/metrics.ts'
import { freshnessStates } from '../../../mesh/peering/freshness.ts'
import { peeringStates, type Peering, type PeeringFreshness, type PeeringState } from '../../../mesh/peering/peering.ts'
import type { ImportedAges } from './peering-freshness.ts'
import type { SessionStatus } from './session-state.ts'

export interface PeeringCondition {
  name: string
  /** Absent in the default partition. */
  partition?: string
  state: PeeringState
  ways: Peering['ways']
  silentMs: number | undefined
  rttMs: number | undefined
  status: SessionStatus | undefined
  freshness: PeeringFreshness | undefined
  /** Computed on demand, because it reads every imported service. */
  imported: () => ImportedAges
}

/** Registers gauges that are computed on each scrape. */
export function peeringMetrics(registry: Registry, read: () => PeeringCondition[]): void {
  const gauge = (name: string, help: string, value: (seen: PeeringCondition) => number | undefined) =>
    new Gauge({
      name,
      help,
      labelNames: ['peer', 'partition'] as const,
      registers: [registry],
      collect() {
        this.reset()
        for (const seen of read()) {
          const now = value(seen)
          if (now !== undefined) this.set(labelsOf(seen), now)
        }
      },
    })
  gauge('isthmus_peering_active', '1 while a stream to the peer is open and has received a message, else 0.', seen =>
    seen.state === 'ACTIVE' ? 1 : 0,
  )
  gauge(
    'isthmus_peering_state',
    'The state of the peering, numbered as in Consul: 1 PENDING, 2 ESTABLISHING, 3 ACTIVE, 4 FAILING, 5 DELETING, 6 TERMINATED.',
    seen => peeringStates.indexOf(seen.state),
  )
  gauge('isthmus_peering_age_seconds', 'Time since the last message of the peer on the open stream; absent without a stream.', seen =>
    seen.silentMs === undefined ? undefined : seen.silentMs / 1000,
  )
  gauge(
    'isthmus_peering_rtt_seconds',
    'Round-trip time of the peer stream, the lowest of the last three pings; absent unless the peering is ACTIVE.',
    seen => (seen.rttMs === undefined ? undefined : seen.rttMs / 1000),
  )
  gauge(
    'isthmus_peering_clock_skew_seconds',
    "How far the peer's clock is ahead of this server's; negative if it is behind. Absent without a stream, and for Consul peers.",
    ({ status }) => (status?.connected && status.peerSkewMs !== undefined ? Math.round(status.peerSkewMs) / 1000 : undefined),
  )
  gauge(
    'isthmus_peering_imported_services',
    'Services on the last list that the peer sent.',
    seen => seen.status?.importedServices?.length ?? 0,
  )
  gauge(
    'isthmus_peering_exported_services',
    'Services on the last list that was sent to the peer.',
    seen => seen.status?.exportedServices?.length ?? 0,
  )
  gauge(
    'isthmus_peering_oversized_services',
    'Services too large for one message, exported without instances.',
    seen => seen.status?.oversized.length ?? 0,
  )
  gauge('isthmus_peering_trust_bundle_refused', '1 while the trust bundle of the peer is refused, else 0.', seen =>
    seen.status?.refusedBundle === undefined ? 0 : 1,
  )
  gauge('isthmus_peering_last_heartbeat_seconds', 'When the peer last sent a heartbeat, in seconds since the epoch.', seen =>
    seen.status?.lastHeartbeatMs === undefined ? undefined : seen.status.lastHeartbeatMs / 1000,
  )
  gauge('isthmus_peering_outgoing_reverse', '1 while calls to the peer use reverse sessions, else 0.', seen =>
    Number(seen.ways?.outgoing === 'reverse'),
  )
  gauge('isthmus_peering_incoming_reverse', '1 while calls from the peer use reverse sessions, else 0.', seen =>
    Number(seen.ways?.incoming === 'reverse'),
  )
  freshnessMetrics(registry, read, gauge)
}

type OfPeer = (name: string, help: string, value: (seen: PeeringCondition) => number | undefined) => void

/** An unknown age is reported as +Inf, so that alerts on age fire. */
function freshnessMetrics(registry: Registry, read: () => PeeringCondition[], gauge: OfPeer): void {
  gauge(
    'isthmus_peering_freshness_state',
    'Freshness of the data imported from the peer: 0 FRESH, 1 STALE, 2 FROZEN.',
    seen => seen.freshness && freshnessStates.indexOf(seen.freshness.state),
  )
  gauge(
    'isthmus_peering_confirmed_age_seconds',
    'Time since all data imported from the peer was last confirmed; +Inf if it has not been since this process started.',
    seen => seen.freshness && (seen.freshness.ageMs ?? Infinity) / 1000,
  )
  gauge(
    'isthmus_peering_imported_oldest_age_seconds',
    'Age of the least recently confirmed imported service; +Inf if one has not been confirmed since this process started.',
    seen => seen.imported().oldestMs / 1000,
  )
  void new Gauge({
    name: 'isthmus_peering_imported_services_by_freshness',
    help: 'Imported services by the state of their freshness.',
    labelNames: ['peer', 'state', 'partition'] as const,
    registers: [registry],
    collect() {
      this.reset()
      for (const seen of read()) {
        const { count } = seen.imported()
        for (const state of freshnessStates) this.set({ ...labelsOf(seen), state }, count[state])
      }
    },
  })
  const counter = (name: string, help: string, value: (freshness: PeeringFreshness) => number) =>
    new Counter({
      name,
      help,
      labelNames: ['peer', 'partition'] as const,
      registers: [registry],
      collect() {
        this.reset()
        for (const seen of read()) this.inc(labelsOf(seen), seen.freshness ? value(seen.freshness) : 0)
      },
    })
  counter('isthmus_peering_repairs_total', 'Imported resources that differed from the peer and were repaired.', seen => seen.repairs)
  counter('isthmus_peering_disagreements_total', 'Digests of the peer that did not match the imported data.', seen => seen.disagreements)
}

function labelsOf({ name: peer, partition }: PeeringCondition): { peer: string; partition?: string } {
  return partition === undefined ? { peer } : { peer, partition }
}
