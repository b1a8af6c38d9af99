/**
 * Applies the access rules that a mesh gateway gets while its token is refused. The gateway keeps only the guests, credentials, roots and
 * exports that both its snapshot and the rules have, because a new one may rely on routes and settings that it does not get. Limits and the
 * intentions of routed names only refuse calls, so they are replaced.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { resourceKey, type Resources } from '../../mesh/plan/plan.ts'
import type { GuestResource, Resource, Roots, Self } from '../../mesh/snapshot/snapshot.ts'
import type { GatewayRules } from '../../wire/proxies/access-rules.ts'
import { selfIn } from './cluster-guard.ts'

/** Changed resources get `version`, which no snapshot has, so that the next snapshot replaces them. */
export function withGatewayRules(held: Resources, rules: GatewayRules, sent: readonly Resource[], version: string): Resources {
  const current = new Map(sent.map(each => [resourceKey(each), each.value]))
  const self = narrowedSelf(selfIn(held)!, rules)
  const narrowed = ({ kind, value }: Resource, now: unknown) => {
    if (value === null) return undefined
    if (kind === 'self') return self
    if (kind === 'guest') return narrowedGuest(value, now as GuestResource | undefined)
    if (kind === 'roots') return narrowedRoots(value, now as Roots | undefined)
    if (kind === 'intentions') return now ?? value
    // Only the called sidecar can tell which partition a route without a peer serves.
    if (kind !== 'exported' || value.peer === '') return value
    return isExported(nameKey(value.service), self.consumerExports?.[value.peer]?.names ?? []) ? value : undefined
  }
  const resources = new Map<string, Resource>()
  for (const [key, each] of held) {
    const value = narrowed(each, current.get(key))
    if (value) resources.set(key, isSameJson(value, each.value) ? each : ({ ...each, version, value } as Resource))
  }
  return resources
}

function narrowedSelf(held: Self, { consumerExports: now, peerLimits }: GatewayRules): Self {
  const exports = Object.entries(held.consumerExports ?? {}).flatMap(([consumer, { names }]) =>
    now?.[consumer] ? [[consumer, { names: commonExports(names, now[consumer].names) }] as const] : [],
  )
  return { ...held, peerLimits, consumerExports: Object.fromEntries(exports) }
}

function narrowedGuest(held: GuestResource, now: GuestResource | undefined): GuestResource | undefined {
  if (now?.trustDomain !== held.trustDomain) return undefined
  const callers = held.callers.flatMap(({ name, certificates, subjectAltNames }) => {
    const caller = now.callers.find(each => each.name === name)
    if (!caller) return []
    return {
      name,
      certificates: common(certificates, caller.certificates),
      subjectAltNames: common(subjectAltNames, caller.subjectAltNames),
    }
  })
  return { ...held, callers, cas: common(held.cas, now.cas), exports: commonExports(held.exports, now.exports) }
}

function narrowedRoots(held: Roots, now: Roots | undefined): Roots | undefined {
  const pems = common(held.pems, now?.pems ?? [])
  return pems.length > 0 ? { ...held, pems, generation: now!.generation, revoked: now!.revoked } : undefined
}

function common(held: readonly string[], now: readonly string[]): string[] {
  return held.filter(each => now.includes(each))
}

function isExported(name: string, exports: readonly string[]): boolean {
  return exports.includes(name) || exports.includes('*')
}

function commonExports(held: readonly string[], now: readonly string[]): string[] {
  return [...new Set([...held, ...now])].filter(name => isExported(name, held) && isExported(name, now))
}
