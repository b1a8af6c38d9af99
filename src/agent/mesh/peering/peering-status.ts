/** Peerings as the API shows them: the stored record with the current state of its stream. Read-only. */
import type { Clock } from '../../../lib/clock.ts'
import { plainText } from '../../../lib/text/advice.ts'
import { isKubernetesBuild } from '../../../lib/version.ts'
import { freshnessLimits, unknownFreshness, type Freshness, type FreshnessFacts } from '../../../mesh/peering/freshness.ts'
import { holdText } from '../../../mesh/peering/hold.ts'
import type { PeeringHealth } from '../../../mesh/peering/peering-health.ts'
import { hasEnded, type PeerClock, type Peering, type StoredPeering, type StreamStatus, isAway } from '../../../mesh/peering/peering.ts'
import { sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { PeeringTrustBundle } from '../../../wire/gen/peering.ts'
import { typeUrls } from '../../../wire/peering/peer-stream.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import { factsOf, importedFreshness, peeringFreshness, setFreshness, summarize, toldFreshness } from './peering-freshness.ts'
import { streamStatusOf, type PeeringRuntime } from './peering-runtime.ts'
import type { PeeringCondition } from './metrics.ts'
import type { SessionStatus } from './session-state.ts'
import { duplicateWarning, isDateError, tokenWarning, warningsOf, lostUpdates, streamRefusal, bundleRefusal } from './warnings.ts'
import { waysOf } from './ways.ts'

export interface PeeringStatusOptions {
  tables: Tables
  clock: Clock
  /** Returns the running peering with this id, if this server runs it. */
  live: (id: string) => PeeringRuntime | undefined
  /** Returns the freshness facts that the current or a previous leader published for the peering with this id. */
  told: (id: string) => FreshnessFacts | undefined
  /** True if the secrets of a peering are lost. */
  needsToken: (id: string) => boolean
}

export class PeeringStatus {
  readonly #options: PeeringStatusOptions

  constructor(options: PeeringStatusOptions) {
    this.#options = options
  }

  /** `withServices` adds the freshness of each imported service, whose cost grows with their number. */
  read(name: string, withServices = false): Reading<Peering | undefined> {
    const { tables, live, needsToken } = this.#options
    const reading = tables.peering(name)
    const peering = reading.value
    if (!peering) return reading
    const status = live(peering.id)?.status
    const seen = this.#seen(peering)
    // A peering that has ended is not expected to receive anything.
    const lost = needsToken(peering.id) ? [tokenWarning(peering)] : []
    const duplicate = live(peering.id)?.hasDuplicate ? [duplicateWarning(peering)] : []
    const ofStream = peering.hold ? [plainText(holdText(peering))] : warningsOf(status, peering.name, tables, seen.streamStatus.freshness)
    const warnings = hasEnded(peering) ? [] : [...lost, ...duplicate, ...ofStream]
    const streamStatus = { ...seen.streamStatus, ...(withServices && { importedFreshness: this.#imported(peering, status) }) }
    return { ...reading, value: { ...seen, streamStatus, warnings } }
  }

  list(): Reading<Peering[]> {
    const reading = this.#options.tables.peerings()
    return { ...reading, value: reading.value.map(peering => this.#seen(peering)) }
  }

  /** Returns the part of a peering's health that is in memory. With `mayProbe`, a peer that does not answer is probed. */
  health({ id, state }: Peering, mayProbe: boolean): PeeringHealth {
    const live = hasEnded({ state }) ? undefined : this.#options.live(id)
    const { status, lastError: error } = live ?? {}
    const refusal = error && streamRefusal(error)
    return {
      error: error?.message,
      refusal,
      fault: mayProbe && state !== 'ACTIVE' && !refusal ? live?.dialFault() : undefined,
      needsToken: this.#options.needsToken(id),
      refusedBundle: status?.refusedBundle && bundleRefusal(status.refusedBundle),
      refusedOwnBundle: status?.lastNack?.url === typeUrls.bundle ? bundleRefusal(status.lastNack) : undefined,
      lostUpdates: status ? [...lostUpdates(status)] : [],
      isCopyActive: live?.hasDuplicate === true,
    }
  }

  silentMs(id: string): number | undefined {
    return this.#options.live(id)?.silentMs
  }

  /** Returns the roots of this cluster that the peer has acknowledged since this server became the leader. `id` is the peering's id. */
  acknowledgedRoots(id: string): string[] {
    const bundle = this.#options.live(id)?.status?.acknowledgedBundle
    return bundle ? PeeringTrustBundle.decode(bundle).RootPEMs : []
  }

  clocks(): PeerClock[] {
    return this.#options.tables.peerings().value.flatMap((peering): PeerClock[] => {
      const live = hasEnded(peering) ? undefined : this.#options.live(peering.id)
      const status = live?.status
      if (status?.connected && status.peerSkewMs !== undefined) return [{ peer: peering.name, skewMs: status.peerSkewMs }]
      return isDateError(live?.lastError?.message ?? '') ? [{ peer: peering.name }] : []
    })
  }

  freshness(peer: string, id: string): Freshness {
    const peering = this.#options.tables.peering(peer).value
    if (!peering || hasEnded(peering)) return unknownFreshness
    const found = setFreshness(this.#options.live(peering.id)?.status, id, this.#nowMs)
    return found.ageMs === null ? this.#told(peering) : found
  }

  /** True if the peer's stream is down, so that its imported health may be outdated. Other servers learn that from the leader. */
  isSilent(peer: string): boolean {
    const peering = this.#options.tables.peering(peer).value
    if (!peering) return false
    const live = this.#options.live(peering.id)
    if (live) return live.stateOf(peering) !== 'ACTIVE'
    const told = this.#options.told(peering.id)
    const heardMs = told?.stream ? Math.max(told.stream.openedMs, told.stream.lastHeartbeatMs) : -Infinity
    return told !== undefined && this.#nowMs - heardMs > freshnessLimits.silentMs
  }

  #told({ id }: Peering): Freshness {
    return toldFreshness(this.#options.told(id), this.#nowMs)
  }

  /**
   * Returns the freshness facts to publish to the other servers, by peering id. Without its own confirmation, this server passes on the
   * facts of the previous leader.
   */
  facts(): Map<string, FreshnessFacts> {
    const { tables, live, told } = this.#options
    const known = tables.peerings().value.flatMap((peering): [string, FreshnessFacts][] => {
      const status = live(peering.id)?.status
      const own = status && factsOf(status)
      const facts = own?.confirmed ? own : (told(peering.id) ?? own)
      return facts && !hasEnded(peering) ? [[peering.id, facts]] : []
    })
    return new Map(known)
  }

  /** Returns the state of each peering for the metrics. Guests are left out. */
  conditions(): PeeringCondition[] {
    const peers = this.#options.tables.peerings().value.filter(each => !each.guest)
    return peers.map(peering => {
      const live = this.#options.live(peering.id)
      const { state, streamStatus, ways } = this.#seen(peering)
      return {
        name: peering.name,
        // After a restart, the API shows the stored state until the peer connects, as Consul does. That must not end an alert.
        state: isAway({ state }, this.#options.tables.trustBundle(peering.name).value) ? 'FAILING' : state,
        ways,
        silentMs: live?.silentMs,
        rttMs: streamStatus.rttMs,
        status: live?.status,
        freshness: streamStatus.freshness,
        imported: () => summarize(this.#imported(peering, live?.status)),
      }
    })
  }

  /**
   * Converts a stored peering to its API form. The terms (what the peer has reported about its shares with this cluster) are left out,
   * because they are large and require `mesh:read`.
   */
  #seen({ terms: _terms, guest, ...peering }: StoredPeering): Peering {
    if (guest)
      return { ...peering, isGuest: true, state: hasEnded(peering) ? peering.state : 'ACTIVE', streamStatus: streamStatusOf(undefined) }
    const live = this.#options.live(peering.id)
    const fails = this.#options.needsToken(peering.id) && !hasEnded(peering)
    const state = fails ? 'FAILING' : (live?.stateOf(peering) ?? peering.state)
    const ways = hasEnded(peering) ? undefined : waysOf(peering, this.#options.tables)
    const rttMs = state === 'ACTIVE' ? live?.rttMs : undefined
    const streamStatus = { ...this.#streamStatus(peering, live?.status), ...(rttMs !== undefined && { rttMs }) }
    return { ...peering, state, ...(ways && { ways }), ...(isKubernetesBuild(peering.peerVersion) && { isKubernetes: true }), streamStatus }
  }

  #streamStatus(peering: Peering, status: SessionStatus | undefined): StreamStatus {
    const seen = streamStatusOf(status)
    // Data imported before a restart has an unknown age.
    const imports = status !== undefined || this.#options.tables.importedServices(peering.name).value.length > 0
    if (!imports) return seen
    const freshness = peeringFreshness(status, this.#nowMs, this.#told(peering))
    return { ...seen, freshness: hasEnded(peering) ? { ...freshness, ...unknownFreshness } : freshness }
  }

  /**
   * Returns the freshness of each imported service, without virtual proxies. The names come from the peer's list, or from the store until a
   * list has arrived.
   */
  #imported(peering: Peering, status: SessionStatus | undefined): ReturnType<typeof importedFreshness> {
    const held = () => this.#options.tables.importedServices(peering.name).value.map(record => record.service)
    const names = status?.importedServices ?? held().filter(name => !name.endsWith(sidecarSuffix))
    return importedFreshness(hasEnded(peering) ? undefined : status, names, this.#nowMs)
  }

  get #nowMs(): number {
    return this.#options.clock.monotonicMs()
  }
}
