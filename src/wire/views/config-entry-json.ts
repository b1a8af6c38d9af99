/**
 * Config entries as Consul encodes them. Unset members are omitted, except for those that Consul's Go client reads without checking: these
 * are always present, with the zero value of their type. The private key of an inline-certificate is left out for all readers.
 */
import { encode, isObject } from '../../lib/shape.ts'
import { type ConfigEntry, configEntryKinds } from '../../mesh/config/config-entry.ts'
import { asWritten } from '../../mesh/sharing/group-expansion.ts'
import type { EntryJson } from '../api/config.ts'

type Json = Record<string, unknown>

export function encodeConfigEntry(entry: ConfigEntry): EntryJson
export function encodeConfigEntry(entry: ConfigEntry): unknown {
  const wire = encode(configEntryKinds[entry.kind] as typeof configEntryKinds.mesh, asWritten(entry) as never) as Json
  if (entry.kind === 'service-defaults') return { Kind: entry.kind, Name: entry.name, Protocol: '', ...wire }
  if (entry.kind === 'inline-certificate') return { ...wire, PrivateKey: '' }
  if (entry.kind === 'sameness-group') return { ...wire, Members: wire['Members'] ?? [] }
  if (entry.kind === 'service-router') return { Routes: null, ...wire }
  if (entry.kind === 'mesh') fill(wire, 'TransparentProxy', { MeshDestinationsOnly: false })
  if (entry.kind === 'ingress-gateway') {
    fill(wire, 'Defaults', { MaxConnections: 0, MaxPendingRequests: 0, MaxConcurrentRequests: 0 })
  }
  if (entry.kind === 'http-route') {
    for (const [i, { lacksMatches, lacksServices }] of (entry.rules ?? []).entries()) {
      const rule = (wire['Rules'] as Json[])[i]!
      rule['Matches'] ??= lacksMatches ? null : []
      rule['Services'] ??= lacksServices ? null : []
    }
  }
  return wire
}

function fill(wire: Json, name: string, zeros: Json): void {
  if (isObject(wire[name])) wire[name] = { ...zeros, ...wire[name] }
}
