/**
 * Detects a snapshot whose rules are older than those that the proxy already has. A client agent that restarts while no server answers
 * sends the snapshot from its disk, and accepting that could undo a restriction. Every field counts as a rule, except the health fields
 * that the agent updates by itself, so a field that is added later is protected by default.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Resources } from '../../mesh/plan/plan.ts'
import { hostHealthFields, type Resource, type SyncMarker } from '../../mesh/snapshot/snapshot.ts'

const ofSelf = new Set<string>(hostHealthFields.self)
const ofEndpoint = new Set<string>(hostHealthFields.endpoint)

/**
 * True if `offered` was not confirmed by a server, predates `revision`, and has other rules than `held`. A snapshot with the same rules is
 * accepted, because it has the current health of its host.
 */
export function hasOlderRules(offered: Resources, sync: SyncMarker, held: Resources, revision: number): boolean {
  if (!sync.ageMs || sync.revision >= revision) return false
  return offered.size !== held.size || [...offered].some(([key, each]) => !hasSameRules(each, held.get(key)))
}

function hasSameRules(offered: Resource, held: Resource | undefined): boolean {
  if (offered.version === held?.version) return true
  if (offered.kind === 'self') return isSameJson(offered.value, held?.value, ofSelf)
  if (offered.kind !== 'endpoints' || held?.kind !== 'endpoints') return false
  // An instance that was removed must not get calls again.
  const known = new Map(held.value?.endpoints.map(each => [each.id, each]))
  return offered.value?.endpoints.every(each => isSameJson(each, known.get(each.id), ofEndpoint)) === true
}
