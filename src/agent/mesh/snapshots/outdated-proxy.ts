/** Closes the access that a proxy of `previousRelease` cannot restrict. mesh/sharing/new-terms.ts says which that is. */
import { termsOnlyAtName } from '../../../mesh/access/lost-terms.ts'
import { type NameAccess, PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { sourcesOf } from '../../../mesh/authorization/intention-sources.ts'
import { IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { hasNewTerms } from '../../../mesh/sharing/new-terms.ts'
import type { Intentions } from '../../../mesh/snapshot/snapshot.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/**
 * Denies the callers that would lose a new term of one of the called `names`. A sidecar passes its service as `target`: it cannot tell the
 * routed calls from the caller's other calls, so it refuses them all.
 */
export function withoutLostTerms(
  intentions: Intentions,
  { names, target }: { names: readonly string[]; target?: string },
  builder: SnapshotBuilder,
  { tables, datacenter }: SnapshotContext,
): Intentions {
  const get: EntrySet['get'] = (kind, name) => builder.read(tables.configEntry(kind, name))
  const access = new PartnerAccess(routedEntries(get, { partition: tables.partitionName, datacenter }))
  const losesTerm = (called: NameAccess) =>
    [...called.routes, ...called.failovers]
      .filter(route => route.isOpen && isSameName(route.target, target ?? route.target))
      .some(route => termsOnlyAtName(called, route).some(term => term === 'jwt' || term === 'quota'))
  const denials = names.flatMap(name => {
    const entry = get('service-intentions', name)
    const peers = new Set(hasNewTerms(entry) ? entry!.sources.flatMap(each => each.peer || []) : [])
    const losing = [...peers].flatMap(peer => access.ofOrigin({ peer }, name).filter(losesTerm))
    const sources = losing.map(({ caller }) => IntentionSource.parse({ name: caller.name, peer: caller.peer, action: 'deny' }))
    return sourcesOf(ServiceIntentions.parse({ kind: 'service-intentions', name: target ?? name }), sources)
  })
  return { sources: [...denials, ...intentions.sources].sort((a, b) => b.precedence - a.precedence) }
}
