/** Generates the calls to peers that must be compared before and after a change of the imported-services entries. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import type { CallEnds } from './outcome.ts'

/** A name that no peer has. */
const otherPeer = 'any-other-peer'

/**
 * Returns the calls to test. The services in `callers` are tested in addition to the callers that the entries list. `other` is a
 * placeholder name for any service that no entry mentions.
 */
export function importCalls(sets: readonly EntrySet[], callers: readonly string[], other: string): CallEnds[] {
  const entries = sets.flatMap(set => set.all('imported-services'))
  const isChanged = (peer: string) => {
    const [first, ...rest] = sets.map(set => set.get('imported-services', peer)?.services)
    return rest.some(each => !isSameJson(first, each))
  }
  return [...new Set(entries.map(each => each.name))].filter(isChanged).flatMap(peer => {
    const items = entries.filter(({ name }) => name === peer || name === '*').flatMap(each => each.services)
    const named = (names: string[]) => [...new Set([...names, '*'].map(name => name.replace(/\*$/, other)))]
    return named(items.map(each => each.name)).flatMap(service =>
      named([...items.flatMap(each => each.callers), ...callers]).map(caller => ({
        source: { service: caller, peer: '' },
        destination: { service, peer: peer === '*' ? otherPeer : peer },
      })),
    )
  })
}
