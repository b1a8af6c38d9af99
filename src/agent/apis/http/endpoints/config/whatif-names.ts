/**
 * Warns in `whatif` of names that lead nowhere, which are usually mistyped. They are no error, because the service or its export may
 * follow. A warning says nothing that the caller may not read.
 */
import { nearName } from '../../../../../lib/text/near-name.ts'
import type { ConfigEntry } from '../../../../../mesh/config/config-entry.ts'
import { otherPartition } from '../../../../../mesh/names/partition-name.ts'
import { nameKey } from '../../../../../mesh/names/service-name.ts'
import { isExportedToPeer } from '../../../../../mesh/routing/exported.ts'
import { configEntryName } from '../../../../../mesh/validation/config-entry-check.ts'
import type { EntrySet } from '../../../../../mesh/validation/entry-set.ts'
import { targetsOf } from '../../../../../mesh/validation/unknown-peer-notes.ts'
import { isShared } from '../../../../../wire/sharing/imports.ts'
import { importRowsOf } from '../../../../mesh/sharing/import-rows.ts'
import { viewerOf } from '../../../../operations/access/sharing-source.ts'
import type { Call } from '../../route.ts'
import { withoutOwnName } from '../../../../../mesh/routing/own-name.ts'

type Reader = Pick<Call, 'agent' | 'caller' | 'unfiltered'>

const maxNotes = 10
const routingKinds = ['service-router', 'service-splitter', 'service-resolver'] as const

/** Returns the warnings that the written entries add. Names that an entry had before are not reported again. */
export function nameNotes(call: Reader, written: readonly ConfigEntry[], before: EntrySet, after: EntrySet): string[] {
  const local = (entry: ConfigEntry) => withoutOwnName(entry, call.agent.config.datacenter, after)
  const notes = written.flatMap(entry => {
    const stored = before.get(entry.kind, configEntryName(entry))
    const known = new Set(stored && namesIn(local(stored), before.partition).map(each => JSON.stringify(each)))
    return namesIn(local(entry), after.partition).filter(each => !known.has(JSON.stringify(each)))
  })
  const texts = new Set<string>()
  for (const name of notes) {
    const text = name.service === '*' ? undefined : noteOf(name, call, after)
    if (text && texts.add(text).size === maxNotes) break
  }
  return [...texts]
}

/** A service of this partition, or of the peer `from`. With `to`, that peer is to call it. */
interface Named {
  service: string
  from?: string | undefined
  to?: string | undefined
}

function namesIn(entry: ConfigEntry, partition: string): Named[] {
  if (entry.kind === 'exported-services') return entry.services.map(({ name }) => ({ service: name }))
  if (entry.kind === 'service-intentions') {
    const callers = entry.sources.flatMap(({ name, peer, action, ...source }): Named[] => {
      if (peer) return action === 'deny' ? [] : [{ service: entry.name, to: peer }]
      return source.samenessGroup || otherPartition(source.partition, partition) ? [] : [{ service: name }]
    })
    return [{ service: entry.name }, ...callers]
  }
  if (!routingKinds.some(kind => kind === entry.kind)) return []
  return targetsOf(entry).flatMap(target =>
    !target || otherPartition(target.partition, partition) || !(target.service || target.peer)
      ? []
      : { service: target.service || configEntryName(entry), from: target.peer },
  )
}

function noteOf({ service, from, to }: Named, call: Reader, entries: EntrySet): string | undefined {
  const { unfiltered: tables, agent } = call
  const viewer = viewerOf(call)
  const advice = (known: string[]) => {
    const near = nearName(nameKey(service), known)
    return near ? `Did you mean ${near}?` : 'Check the name.'
  }
  if (from) {
    // `unknownPeerNotes` reports a missing peering.
    if (!viewer.allows('mesh', 'read') || !viewer.allows('peering', 'read') || !tables.peering(from).value) return undefined
    const shared = importRowsOf(from, tables).flatMap(row => (isShared(row) ? row.Service : []))
    return shared.includes(nameKey(service)) ? undefined : `${from} does not export "${service}" to this cluster. ${advice(shared)}`
  }
  if (!viewer.allows('service', 'read', service)) return undefined
  if (to) {
    if (!viewer.allows('mesh', 'read') || isExportedToPeer(entries.exports, service, to)) return undefined
    return `${service} is not exported to ${to}, so ${to} cannot call it by that name. A share both exports it and allows the caller.`
  }
  const isRegistered = tables.instances(service).value.length + tables.connectInstances(service).value.length > 0
  if (isRegistered || routingKinds.some(kind => entries.get(kind, service))) return undefined
  return `No service "${service}" is registered in this cluster. ${advice([...agent.tables.services().value.keys()])}`
}
