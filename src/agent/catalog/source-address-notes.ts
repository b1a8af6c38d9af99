/** The warning of a share whose app would take the partner for a local client. */
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { sourceAddressKey, sourceAddressMeta, sourceAddressOf } from '../../mesh/catalog/source-address.ts'
import type { CheckServiceNode } from '../../mesh/catalog/service.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import type { Tables } from './tables.ts'

export function sourceAddressNotes(service: string, tables: Tables): string[] {
  if (isHttpLike(tables.protocol(service).value) || hasSourceAddress(service, tables)) return []
  return [
    `${service} is a tcp service: its app sees the partner as 127.0.0.1, so it must require credentials from there. PostgreSQL's default "trust" would make the partner a superuser. To connect from another address, ${sourceAddressAdvice(service, tables)}`,
  ]
}

/**
 * True if every sidecar of the service connects to its app from an address other than 127.0.0.1. `isthmus check` reports sidecars that
 * cannot.
 */
function hasSourceAddress(service: string, tables: Tables): boolean {
  const sidecars = tables.connectInstances(service).value
  const ofService = tables.configEntry('service-defaults', service).value?.meta?.[sourceAddressMeta]
  const hasOwn = ({ node, service: { proxy } }: CheckServiceNode) =>
    tables.pod(node.address).value?.mode !== undefined || (sourceAddressOf(proxy, ofService) ?? ipv4Loopback) !== ipv4Loopback
  return sidecars.length > 0 && sidecars.every(hasOwn)
}

function sourceAddressAdvice(service: string, tables: Tables): string {
  const [namespace] = tables.connectInstances(service).value.flatMap(({ node }) => tables.pod(node.address).value?.namespace ?? [])
  return namespace === undefined
    ? `start its sidecar with --source-address 127.0.0.6 (Proxy.Config.${sourceAddressKey})`
    : `run: kubectl label namespace ${namespace} isthmus.mesh/inject=enforce --overwrite`
}
