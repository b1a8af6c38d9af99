/**
 * Applies the `imported-services` entries, which say who may call a peer's services, to the snapshot of one caller: a sidecar, or an
 * ingress or API gateway under its own name.
 */
import { withoutRevokedImports } from '../../../mesh/authorization/import-fallback.ts'
import { importsOfCaller, mayImport } from '../../../mesh/authorization/imports.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { endAdvice, endedShareOf, endText, lacksShare } from '../../../mesh/sharing/terms.ts'
import type { Self, UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { storedImports, storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** The name in the proxy's certificate. */
export function callerOf({ kind, service, proxy }: NodeService): string {
  return kind === 'connect-proxy' ? (proxy.destinationServiceName ?? '') : service
}

/** The caller's name if it may not call the service; otherwise undefined. */
export function refusedCaller(
  proxy: NodeService,
  service: string,
  peer: string,
  builder: SnapshotBuilder,
  { tables, isOutdated }: SnapshotContext,
): string | undefined {
  const [entries, caller] = [storedImportsOf(peer, tables, builder), callerOf(proxy)]
  return mayImport(isOutdated ? withoutRevokedImports(importsOfCaller(entries, caller)) : entries, caller, service, peer)
    ? undefined
    : caller
}

/** Returns the protocol and an error text if the peer has reported that it no longer shares the service with this caller. */
export function endedShare(
  proxy: NodeService,
  service: string,
  peer: string,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): ({ protocol: string } & ShareEnd) | undefined {
  const peering = builder.read(tables.peering(peer))
  const ended = peering && !hasEnded(peering) ? endedShareOf(peering.terms, service, callerOf(proxy)) : undefined
  return ended && { protocol: ended.protocol, ...shareEndOf(endText(ended, peer), endAdvice(ended, peer)) }
}

/** Returns an error text if the target is a peer's service, and that peer's terms show that the caller has no share of it. */
export function missingShare(
  proxy: NodeService,
  { service, peer }: Pick<UpstreamResource, 'service' | 'peer'>,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): ShareEnd | undefined {
  if (peer === '' || !lacksShare(builder.read(tables.peering(peer))?.terms, service, callerOf(proxy))) return undefined
  return shareEndOf(`${peer} lists no share for this caller`, `ask the operator of ${peer} to share it`)
}

type ShareEnd = ReturnType<typeof shareEndOf>

export function shareEndOf(cause: string, next: string) {
  return { shareEnd: `${cause}; ${next}`, shareEndParts: { cause, next } }
}

export function consentOf(proxy: NodeService, builder: SnapshotBuilder, { tables, isOutdated }: SnapshotContext): Pick<Self, 'imports'> {
  const own = importsOfCaller(storedImports(tables, builder), callerOf(proxy))
  return own.length === 0 ? {} : { imports: isOutdated ? withoutRevokedImports(own) : own }
}
