/** Reads the imported-services entries for one peer, without listing those of all others. */
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { ReadSet } from './read-set.ts'
import type { Tables } from './tables.ts'

/** The entries that decide about the calls to one peer: its own, and that of `*`. */
export function storedImportsOf(peer: string, tables: Pick<Tables, 'configEntry'>, reads = new ReadSet()): ImportedServices[] {
  return [...new Set([peer, '*'])].flatMap(name => reads.read(tables.configEntry('imported-services', name)) ?? [])
}
