/** Reads the imported-services entries together with the revoked imports, for `mayImport`. */
import { withRevokedImports } from '../../../../mesh/authorization/imports.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { ReadSet } from './read-set.ts'
import type { Tables } from './tables.ts'

/** Returns what decides about the calls to one peer: its own entry, that of `*`, and its revocations. */
export function storedImportsOf(
  peer: string,
  tables: Pick<Tables, 'configEntry' | 'revocations'>,
  reads = new ReadSet(),
): readonly ImportedServices[] {
  const entries = [...new Set([peer, '*'])].flatMap(name => reads.read(tables.configEntry('imported-services', name)) ?? [])
  return withRevokedImports(entries, reads.read(tables.revocations()).ofPeer('import', nameKey(peer)))
}

export function storedImports(tables: Pick<Tables, 'configEntries' | 'revocations'>, reads = new ReadSet()): readonly ImportedServices[] {
  return withRevokedImports(reads.read(tables.configEntries('imported-services')), reads.read(tables.revocations()).imports)
}
