/**
 * A proxy of `previousRelease` drops the JWT requirement and the quota of a called name at the target of its route. It keeps serving the
 * shares that it served, but must refuse the calls whose terms were written after the upgrade. A mark on the entry tells them apart. No API
 * shows the mark.
 */
import type { ConfigEntry } from '../config/config-entry.ts'
import type { ServiceIntentions } from '../config/intention-entry.ts'

export function hasNewTerms(entry: ConfigEntry | undefined): boolean {
  return entry !== undefined && 'hasNewTerms' in entry
}

/** Returns `next` with the mark, if `stored` has it, or lacks one of the terms of `next`. */
export function withTermsMark<E extends ConfigEntry>(stored: ConfigEntry | undefined, next: E): E {
  if (next.kind !== 'service-intentions') return next
  const isNew = hasNewTerms(stored) || !termsOf(next).isSubsetOf(termsOf(stored as ServiceIntentions | undefined))
  return isNew ? { ...next, hasNewTerms: true } : next
}

function termsOf(entry: ServiceIntentions | undefined): Set<string> {
  const terms = entry?.sources.flatMap(({ name, peer, samenessGroup, limits, permissions = [] }) => {
    const all = peer || samenessGroup ? [limits, entry.jwt, ...permissions.filter(each => each.jwt)] : []
    return all.flatMap(term => (term ? JSON.stringify([name, peer, samenessGroup, term]) : []))
  })
  return new Set(terms)
}
