/**
 * A client agent that restarts while no server answers sends the snapshot on its disk, which may be older than the one that a running proxy has.
 * Accepting it would undo a restriction. Only the fields that the agent corrects by itself may differ, so a new field is protected by default.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { hostHealthFields, type Resource, type SyncMarker } from '../../mesh/snapshot/snapshot.ts'

type Resources = ReadonlyMap<string, Resource>

const ofSelf = new Set<string>(hostHealthFields.self)
const ofEndpoint = new Set<string>(hostHealthFields.endpoint)

/** True for an unconfirmed snapshot from before `revision` with other rules. One with the same rules is accepted for the health of its host. */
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
