/** Translates committed changes for the code that reports on access, which knows neither sameness groups nor revocations. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { withChanges } from '../../../mesh/access/entry-changes.ts'
import type { History } from '../../../mesh/apply/history.ts'
import { listsPeers } from '../../../mesh/config/changed-peers.ts'
import { type ConfigEntry, isConfigEntryKind } from '../../../mesh/config/config-entry.ts'
import { enforcedEntries } from '../../../mesh/authorization/enforced-entries.ts'
import { Revocations } from '../../../mesh/revocation/revocations.ts'
import { chainKinds } from '../../../mesh/routing/routed-names.ts'
import { entryKey, type EntryName } from '../../../mesh/validation/entry-set.ts'
import type { CommittedChange } from '../../lib/actor.ts'
import { storedEntriesOf, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import { entriesNaming } from '../../state/catalog/entries/group-references.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

const expandedKinds = new Set(['sameness-group', 'exported-services', 'service-intentions'])

/**
 * Returns the changes with their exports and intentions as they are enforced. A change of a sameness group or a revocation also becomes a
 * change of each of those entries that it affects. The changes of one such entry are merged into one.
 */
export function asEnforced(
  changes: readonly CommittedChange[],
  tables: Tables,
  revocations = revocationsAround(changes, tables),
): CommittedChange[] {
  const hasRevocations = revocations.some(each => each.all.length > 0)
  if (!hasRevocations && tables.configEntries('sameness-group').value.length === 0) return [...changes]
  const ofEntries = changes.filter(each => isConfigEntryKind(each.kind))
  const byKey = [...Map.groupBy(ofEntries, each => entryKey(writeOf((each.before ?? each.after) as ConfigEntry))).values()]
  const written = byKey.map(all => writeOf((all[0]!.before ?? all[0]!.after) as ConfigEntry))
  const [former, present] = [0, 1].map(side => {
    const versions = byKey.map((all, at) => ({
      ...written[at]!,
      entry: (side ? all.at(-1)!.after : all[0]!.before) as ConfigEntry | undefined,
    }))
    return enforcedEntries(withChanges(storedEntriesOf(tables, ''), versions), revocations[side]!)
  })
  const { added, removed } = revocations[1].changesSince(revocations[0])
  const revised = new Revocations([...added, ...removed]).services
  const dependents = [
    ...written.flatMap(({ kind, name }) => (kind === 'sameness-group' ? entriesNaming(name, tables).filter(listsPeers).map(writeOf) : [])),
    ...intentionsNamed([...revised, ...written.flatMap(each => affectedIntentions(each, hasRevocations))], tables, revocations[0]),
    ...(hasRevocations && revised.length + written.length > 0 ? [{ kind: 'exported-services', name: tables.partitionName } as const] : []),
  ]
  const own = new Set(written.map(entryKey))
  const names = new Map([...written.filter(each => expandedKinds.has(each.kind)), ...dependents].map(each => [entryKey(each), each]))
  return [
    ...changes.filter(each => !expandedKinds.has(each.kind)),
    ...[...names].flatMap(([key, { kind, name }]) => {
      const [before, after] = [former!(kind, name), present!(kind, name)]
      const isChanged = own.has(key) ? (before ?? after) !== undefined : !isSameJson(before, after)
      return isChanged ? { kind, partition: changes[0]!.partition, before, after } : []
    }),
  ]
}

/** Returns the revocations before and after the changes. */
export function revocationsAround(changes: readonly CommittedChange[], tables: Tables): readonly [Revocations, Revocations] {
  const present = tables.revocations().value
  const revised = changes.filter(each => each.kind === 'revocation') as { before?: History; after?: History }[]
  if (revised.length === 0) return [present, present]
  const former = new Map(revised.toReversed().map(({ before, after }) => [(before ?? after)!.id, before?.revocations ?? []]))
  const replaced = new Set([...former.keys()].flatMap(id => tables.histories.get(id).value?.revocations ?? []))
  return [new Revocations([...present.all.filter(each => !replaced.has(each)), ...[...former.values()].flat()]), present]
}

/** A route decides whether its name needs a derived denial, and the strict denials of the entry `*` beat the groups of all services. */
function affectedIntentions({ kind, name }: EntryName, hasRevocations: boolean): string[] {
  return (hasRevocations && chainKinds.some(each => each === kind)) || (kind === 'service-intentions' && name === '*') ? [name] : []
}

/** `*` stands for all intentions. */
function intentionsNamed(names: readonly string[], tables: Tables, former: Revocations): EntryName[] {
  const all = () => [...tables.enforcedIntentions().value.map(each => each.name), ...former.services]
  return [...names, ...(names.includes('*') ? all() : [])].map(name => ({ kind: 'service-intentions', name }))
}
