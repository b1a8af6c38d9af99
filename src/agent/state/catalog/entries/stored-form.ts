/** Turns a given config entry into the form in which it is stored. */
import { withEarlierExports } from '../../../../mesh/sharing/earlier-exports.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { sourcesFrom } from '../../../../mesh/authorization/effective-access.ts'
import { listsPeers, withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { IntentionSource } from '../../../../mesh/config/intention-entry.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { captureMark, hasCaptureSettings } from '../../../../mesh/plan/transparent.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import { withStoredTerms } from '../../../../mesh/sharing/share-state.ts'
import { checkConfigEntry, normaliseConfigEntry } from '../../../../mesh/validation/config-entry-check.ts'
import type { Op } from '../../store/store.ts'
import { putNextVersion, putRecord } from '../commit.ts'

/**
 * Marks a stored service-defaults entry whose missing protocol means tcp. Before format 3, it meant the protocol of
 * proxy-defaults (see `keepProtocols`). No API shows the mark.
 */
export const saysTcp = { saysTcp: true }

/** Returns the entry in its stored form. Throws if the entry is invalid by itself. Peers whose part equals that of `stored` are not checked. */
export function checkedEntry<E extends ConfigEntry>(entry: E, partition: string, stored?: ConfigEntry): E {
  const normal = normaliseConfigEntry(asWritten(entry), partition)
  const [, changed] = withChangedPeers(stored, normal)
  // The whole entry decides about a problem: the reduced one may be empty, and has its items at other positions.
  const problem = checkConfigEntry(changed, partition) && checkConfigEntry(normal, partition)
  if (problem !== undefined) throw new MeshError('invalid', problem)
  return storedForm(normal)
}

export function storedForm<E extends ConfigEntry>(normal: E): E {
  return {
    ...normal,
    ...(normal.kind === 'service-defaults' && !normal.protocol && saysTcp),
    ...(hasCaptureSettings(normal) && captureMark),
  }
}

/** Adds the values that the API shows for missing fields (wire/views/config-entry-json.ts), so that a copy equals its stored entry. */
export function withZeroValues(entry: ConfigEntry): object {
  if (entry.kind === 'service-defaults') return { ...entry, protocol: entry.protocol ?? '' }
  if (entry.kind === 'mesh') return { ...entry, transparentProxy: { meshDestinationsOnly: false, ...entry.transparentProxy } }
  if (entry.kind !== 'ingress-gateway' || !entry.defaults) return entry
  return { ...entry, defaults: { maxConnections: 0, maxPendingRequests: 0, maxConcurrentRequests: 0, ...entry.defaults } }
}

/** Keeps the fields of intention sources that no client can see, so that not even a complete write removes them by omission. */
export function withStoredMarks(stored: ConfigEntry | undefined, entry: ConfigEntry): ConfigEntry {
  if (stored?.kind !== 'service-intentions' || entry.kind !== stored.kind) return entry
  const former = (source: IntentionSource) =>
    sourcesFrom(stored, source).find(
      each => isSameName(each.name, source.name) && each.action === 'deny' && each.samenessGroup === source.samenessGroup,
    )
  return {
    ...entry,
    sources: entry.sources.map(each => (each.action === 'deny' ? withStoredTerms(each, former(each)) : each)),
  }
}

export function putEntry(key: string, stored: ConfigEntry | undefined, entry: ConfigEntry): Op {
  return listsPeers(entry) ? putNextVersion(key, stored, withEarlierExports(stored, entry)) : putRecord(key, entry)
}
