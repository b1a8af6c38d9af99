/** Generates the calls to peers that must be compared before and after a change of the imported-services entries. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { exceptionsOf, importListsOf } from '../authorization/imports.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import type { CallEnds } from './outcome.ts'

/** A name that no peer has. */
const otherPeer = 'any-other-peer'

/**
 * Returns the calls to test. The services in `callers` are tested in addition to the callers that the entries list. `other` is a
 * placeholder name for any service that no entry mentions.
 */
export function importCalls(sets: readonly EntrySet[], callers: readonly string[], other: string): CallEnds[] {
  const versions = sets.map(set => set.all('imported-services'))
  const rulesOf = (peer: string) =>
    versions.map(entries => ({ lists: importListsOf(entries, peer), exceptions: exceptionsOf(entries, peer) }))
  const isChanged = (peer: string) => rulesOf(peer).some((each, _, [first]) => !isSameJson(first, each))
  const peers = versions.flat().flatMap(({ name, exceptions = [] }) => [name, ...exceptions.map(each => each.peer)])
  return [...new Set(peers)].filter(isChanged).flatMap(peer => {
    const items = rulesOf(peer).flatMap(({ lists, exceptions }) => [...lists.flatMap(list => list.items), ...exceptions])
    const named = (names: string[]) => [...new Set([...names, '*'].map(name => name.replace(/\*$/, other)))]
    return named(items.map(each => each.name)).flatMap(service =>
      named([...items.flatMap(each => each.callers), ...callers]).map(caller => ({
        source: { service: caller, peer: '' },
        destination: { service, peer: peer === '*' ? otherPeer : peer },
      })),
    )
  })
}
