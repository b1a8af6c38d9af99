/**
 * The resources with which a mesh gateway serves guests (partners that call with client certificates). Sidecars get only a guest's trust
 * domain, which has no roots.
 */
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { guestTrustDomain } from '../../../mesh/names/guest-names.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { readExportsTo } from './exports.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'

/** Returns false, and adds nothing, unless the peering is a guest that has not been deleted. A held guest gets no resource. */
export function addGuest(name: string, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  const peering = builder.read(context.tables.peering(name))
  if (!peering?.guest || hasEnded(peering)) return false
  if (peering.hold) return true
  const { cas, callers } = peering.guest
  builder.add('guest', name, { trustDomain: guestTrustDomain(peering.id), cas, callers, exports: readExportsTo(name, builder, context) })
  return true
}

export function guestSettingsOf(builder: SnapshotBuilder, { tables, ca }: SnapshotContext): Pick<Self, 'guests' | 'dnsNames'> {
  const { domain, certificate: name } = builder.read(tables.configEntry('mesh', 'mesh'))?.guests ?? {}
  if (!domain) return {}
  if (name) {
    const entry = builder.read(tables.configEntry('file-system-certificate', name))
    return entry
      ? { guests: { domain, certificate: { source: 'files', name, certFile: entry.certificate, keyFile: entry.privateKey } } }
      : {}
  }
  // Serve no guests if the wildcard name would match a server's name, because the gateway could then impersonate a server.
  return ca.namesServer?.(`*.${domain}`) ? {} : { guests: { domain, certificate: { source: 'mesh' } }, dnsNames: [`*.${domain}`] }
}
