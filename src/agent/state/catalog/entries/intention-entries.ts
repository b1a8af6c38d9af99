/** Finds the service-intentions entries that concern one service, without reading those of all others. */
import type { ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { NameIndex } from '../../../../mesh/names/name-index.ts'
import { readTogether } from '../tables/read-set.ts'
import type { Reading, Tables } from '../tables/tables.ts'

const kind = 'service-intentions'
const bySource = new NameIndex<ServiceIntentions>(entry => entry.sources.map(({ name }) => name))

/** Returns the entries whose destination is this service or `*`. */
export function entriesTo(tables: Pick<Tables, 'configEntry'>, destination: string): Reading<ServiceIntentions[]> {
  return readTogether(reads => [...new Set([destination, '*'])].flatMap(name => reads.read(tables.configEntry(kind, name)) ?? []))
}

/** Returns the entries that have a source with this name or `*`, whether local or of a peer. */
export function entriesFrom(tables: Pick<Tables, 'enforcedIntentions'>, source: string): Reading<ServiceIntentions[]> {
  const reading = tables.enforcedIntentions()
  return { ...reading, value: bySource.find(reading.value, source, '*') }
}
