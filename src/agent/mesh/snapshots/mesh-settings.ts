/**
 * Collects the settings that apply to every proxy of a cluster: TLS and HTTP settings from the mesh entry, and the outage tolerance from
 * proxy-defaults.
 */
import { tlsLimits } from '../../../mesh/config/mesh-tls.ts'
import { numberOf, outageToleranceKey } from '../../../mesh/config/proxy-settings.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

export function meshSettingsOf(
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): Pick<Self, 'incomingTls' | 'outgoingTls' | 'hidesClientCert' | 'requestNormalization' | 'outageToleranceMs'> {
  const { tls, http } = builder.read(tables.configEntry('mesh', 'mesh')) ?? {}
  const [incomingTls, outgoingTls] = [tlsLimits(tls?.incoming), tlsLimits(tls?.outgoing)]
  const outageToleranceMs = numberOf(builder.read(tables.configEntry('proxy-defaults', 'global'))?.config?.[outageToleranceKey])
  return {
    ...(outageToleranceMs !== undefined && { outageToleranceMs }),
    ...(incomingTls && { incomingTls }),
    ...(outgoingTls && { outgoingTls }),
    ...(http?.sanitizeXForwardedClientCert && { hidesClientCert: true }),
    ...http?.incoming,
  }
}
