/** Computes on demand how fresh imported data is: for a peering, for one imported service, and as a summary of all services of a peer. */
import {
  freshnessStates,
  judgeFreshness,
  unknownFreshness,
  type ConfirmingStream,
  type Freshness,
  type FreshnessFacts,
  type FreshnessState,
} from '../../../mesh/peering/freshness.ts'
import type { ImportedFreshness, PeeringFreshness } from '../../../mesh/peering/peering.ts'
import { sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { confirmedOf, contradictedMsOf } from './digest-check.ts'
import { foldId } from './resource-digest.ts'
import type { SessionStatus } from './session-state.ts'

/** `told` is the freshness that a previous leader published. It applies until this server has its own confirmation. */
export function peeringFreshness(status: SessionStatus | undefined, nowMs: number, told = unknownFreshness): PeeringFreshness {
  if (!status) return { ...told, repairs: 0, disagreements: 0 }
  const { repairs, disagreements } = status.digestCheck
  const found = judgeFreshness(factsOf(status), nowMs)
  return { ...(found.ageMs === null ? told : found), repairs, disagreements }
}

/** Returns the freshness facts of a peer's data as a whole. */
export function factsOf(status: SessionStatus): FreshnessFacts {
  const { whole, contradictedMs } = status.digestCheck
  return { confirmed: whole, contradictedMs, stream: streamOf(status) }
}

/** Derives the freshness of any one service from the facts about the peer's data as a whole. Only a digest confirms all services. */
export function toldFreshness(facts: FreshnessFacts | undefined, nowMs: number): Freshness {
  return facts?.confirmed?.evidence === 'digest' ? judgeFreshness(facts, nowMs) : unknownFreshness
}

/** Freshness of one imported set: a plain service, or its virtual proxies. */
export function setFreshness(status: SessionStatus | undefined, id: string, nowMs: number): Freshness {
  if (!status) return unknownFreshness
  const { digestCheck } = status
  const facts = { confirmed: confirmedOf(digestCheck, id), contradictedMs: contradictedMsOf(digestCheck, id) }
  return judgeFreshness({ ...facts, stream: streamOf(status) }, nowMs)
}

/** Returns the freshness of each service. If a service and its virtual proxies differ in age, the greater age applies. */
export function importedFreshness(status: SessionStatus | undefined, names: readonly string[], nowMs: number): ImportedFreshness[] {
  return names.map(service => {
    const plain = setFreshness(status, service, nowMs)
    if (!status?.digestCheck.services.has(foldId(service + sidecarSuffix))) return { service, ...plain }
    const proxies = setFreshness(status, service + sidecarSuffix, nowMs)
    return { service, ...(isWorse(proxies, plain) ? proxies : plain) }
  })
}

export interface ImportedAges {
  count: Record<FreshnessState, number>
  /** Infinity when the age of at least one service is unknown. */
  oldestMs: number
}

export function summarize(all: readonly Freshness[]): ImportedAges {
  const count = Object.fromEntries(freshnessStates.map(state => [state, 0])) as ImportedAges['count']
  let oldestMs = 0
  for (const { state, ageMs } of all) {
    count[state] += 1
    oldestMs = Math.max(oldestMs, ageMs ?? Infinity)
  }
  return { count, oldestMs }
}

function isWorse(a: Freshness, b: Freshness): boolean {
  const [ofA, ofB] = [freshnessStates.indexOf(a.state), freshnessStates.indexOf(b.state)]
  return ofA === ofB ? (a.ageMs ?? Infinity) > (b.ageMs ?? Infinity) : ofA > ofB
}

function streamOf({ connected, digestCheck }: SessionStatus): ConfirmingStream | undefined {
  if (!connected) return undefined
  const { openedMs, lastHeartbeatMs, confirms } = digestCheck
  return { openedMs, lastHeartbeatMs, confirms }
}
