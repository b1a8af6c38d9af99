/** What the mesh entry sets for all proxies. A setting that has its default is left out, so that other changes of the entry send nothing. */
import { tlsLimits } from '../../mesh/config/mesh-tls.ts'
import type { Self } from '../../mesh/snapshot.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

export function meshSettingsOf(
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): Pick<Self, 'incomingTls' | 'outgoingTls' | 'hidesClientCert'> {
  const { tls, http } = builder.read(tables.configEntry('mesh', 'mesh')) ?? {}
  const [incomingTls, outgoingTls] = [tlsLimits(tls?.incoming), tlsLimits(tls?.outgoing)]
  return {
    ...(incomingTls && { incomingTls }),
    ...(outgoingTls && { outgoingTls }),
    ...(http?.sanitizeXForwardedClientCert && { hidesClientCert: true }),
  }
}
