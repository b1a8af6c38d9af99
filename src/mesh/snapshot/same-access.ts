/**
 * Decides whether a cached snapshot may stay when a newer one cannot be stored. Every difference counts as a change of access, except those
 * named here, so a field that is added later is protected by default.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Self, UpstreamResource } from './snapshot.ts'

type Values = ReadonlyMap<string, { kind: string; value: unknown }>

/** The fields that change when proxies and apps stop or start. */
const lifecycleFields = new Set<keyof Self>(['draining', 'deregistered', 'isSoleInstance', 'gatewayRestarts'])
const preferences = new Set<keyof UpstreamResource>(['lastResort'])

export function hasSameAccess(stored: Values, current: Values): boolean {
  const hasLinked = [...current.values()].some(({ kind }) => kind === 'linked')
  return [...new Set([...stored.keys(), ...current.keys()])].every(key => {
    const [before, now] = [stored.get(key), current.get(key)]
    if (!before || !now) return false
    // Callers authenticate their endpoints, except in a terminating gateway, which has `linked` resources.
    if (now.kind === 'endpoints' && !hasLinked) return true
    return isSameJson(before.value, now.value, now.kind === 'self' ? lifecycleFields : now.kind === 'upstream' ? preferences : undefined)
  })
}
