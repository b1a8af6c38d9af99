/** The warnings about an entry that hold as long as it is stored. `config write` and Kubernetes resources both show them. */
import { namePortAdvice } from '../../../../mesh/catalog/kubernetes.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { datacenterNotes, entryNotes, sharedCaNotes } from '../../../../mesh/validation/entry-notes.ts'
import { peerHashNotes } from '../../../../mesh/validation/peer-hash-notes.ts'
import { resolverTimeoutNotes } from '../../../../mesh/validation/timeout-notes.ts'
import { beginsChain } from '../../../catalog/chains.ts'
import { edgeNotes } from '../../../catalog/edge-sources.ts'
import type { Tables } from '../../../catalog/tables.ts'
import { emptySubsetNotes } from '../../../snapshots/empty-subsets.ts'

interface Source {
  tables: Tables
  /** The tables as the reader of the notes may see them. */
  visible: Pick<Tables, 'configEntries' | 'connectInstances'>
  datacenter: string
  trustDomain: string
}

/** Warnings that depend only on the entry itself, so they can be shown to an unauthenticated caller. */
export function ownNotes(entry: ConfigEntry, datacenter: string, partition: string): string[] {
  return [...entryNotes(entry), ...datacenterNotes(entry, datacenter), ...sharedCaNotes(entry, partition)]
}

/** Notes on how the entry works together with the others. */
export function relatedNotes(entry: ConfigEntry, { tables, visible }: Source): string[] {
  const all = () => visible.configEntries().value
  return [
    ...peerHashNotes(entry, all),
    ...resolverTimeoutNotes(entry, all),
    ...edgeNotes(entry, tables),
    ...furtherPortNotes(entry, tables, visible),
  ]
}

function furtherPortNotes(entry: ConfigEntry, tables: Tables, visible: Source['visible']): string[] {
  if (entry.kind !== 'service-intentions') return []
  const callers = entry.sources.filter(each => !each.peer && !each.partition && (each.permissions?.length || entry.jwt?.providers?.length))
  const pods =
    callers.length > 0 ? visible.connectInstances(entry.name).value.flatMap(({ node }) => tables.pod(node.address).value ?? []) : []
  const ports = [...new Set(pods.flatMap(pod => (pod.names[0]!.service === entry.name ? pod.ports : [])))].join(', ')
  if (ports === '') return []
  const names = callers.map(each => each.name).join(', ')
  return [
    `${names} cannot call the further ports of ${entry.name} (${ports}), where requests are not checked; to allow one, ${namePortAdvice}`,
  ]
}

/** Call it after the entry is stored. */
export function subsetNotes(entry: ConfigEntry, { tables, visible, datacenter, trustDomain }: Source): string[] {
  if (!beginsChain(entry.kind) || !('name' in entry)) return []
  return emptySubsetNotes({ service: entry.name, datacenter, trustDomain }, tables, visible)
}
