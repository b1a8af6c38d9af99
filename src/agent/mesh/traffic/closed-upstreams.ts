/**
 * Finds the upstreams that a sidecar cannot call: their peer has sent no address, no import allows them, or their share has ended. If the
 * peer does not export the service, the sidecar opens no port, so no proxy counts the app's failed calls.
 */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import type { Explained } from '../../../mesh/failures/failure-reasons.ts'
import { importCommand, mayImport } from '../../../mesh/authorization/imports.ts'
import { hasEnded, type Peering } from '../../../mesh/peering/peering.ts'
import { endAdvice, endedShareOf, endText } from '../../../mesh/sharing/terms.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { leadsToService, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { holdPortKey, hostService } from '../../../mesh/catalog/single-host.ts'
import { withPending } from '../../state/catalog/pending-changes.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { gatewaysOf, isProxyDown } from './registered-proxies.ts'

export interface ClosedUpstream {
  service: string
  peer: string
  /**
   * `no-address`: the peer lacks either a mesh gateway or a sidecar of the service; its updates look the same in both cases. `unbound`: the
   * sidecar cannot bind the local port, which the server learns only from traffic reports.
   */
  reason: 'unknown-peer' | 'peering-down' | 'not-exported' | 'no-instance' | 'no-sidecar' | 'no-address' | 'unbound' | 'refused'
  /** Only for `refused`: no import allows the call, or the share has ended. Such an upstream keeps its port. */
  refusal?: Required<Explained>
  /** True if the port stays open: the peer exports the service, or the upstream is of `import --listen`. */
  holdsPort?: boolean
}

export function closedUpstreams(instance: CheckServiceNode, tables: Tables, peerings: readonly Peering[]): ClosedUpstream[] {
  if (isProxyDown(instance)) return []
  return (withPending(instance, tables).service.proxy.upstreams ?? [])
    .filter(leadsToService)
    .flatMap(({ destinationName: service, destinationPeer: peer, config }): ClosedUpstream[] => {
      if (!peer) return []
      const caller = instance.service.proxy.destinationServiceName ?? ''
      const hasAddress = tables.connectInstances(service, peer).value.length > 0
      const isExported = hasAddress || tables.importedName(service, peer).value !== undefined
      const ended = hasAddress ? undefined : endedShare(caller, service, peer, tables)
      const refusal = ended ?? (isExported ? missingImport(caller, service, peer, tables) : undefined)
      if (refusal) return [{ service, peer, reason: 'refused', refusal }]
      if (hasAddress) return []
      const peering = peerings.find(({ name }) => isSameName(name, peer))
      return [{ service, peer, reason: reasonOf(service, peering, tables), holdsPort: isExported || config?.[holdPortKey] === true }]
    })
}

function missingImport(caller: string, service: string, peer: string, tables: Tables): ClosedUpstream['refusal'] {
  if (mayImport(storedImportsOf(peer, tables), caller, service, peer)) return undefined
  return {
    cause: 'no import allows it',
    advice: advised`${removal(caller, service, peer)}, or allow it: ${importCommand(caller, { service, peer })}`,
  }
}

function endedShare(caller: string, service: string, peer: string, tables: Tables): ClosedUpstream['refusal'] {
  const peering = tables.peering(peer).value
  const ended = peering && !hasEnded(peering) ? endedShareOf(peering.terms, service, caller) : undefined
  return ended && { cause: endText(ended, peer), advice: advised`${removal(caller, service, peer)}, or ${endAdvice(ended, peer)}.` }
}

function removal(caller: string, service: string, peer: string): AdviceText {
  return caller === hostService
    ? advised`Close the port (${isthmus`unimport ${service}@${peer} --for ${hostService}`})`
    : 'Remove the upstream'
}

function reasonOf(service: string, peering: Peering | undefined, tables: Tables): ClosedUpstream['reason'] {
  if (peering === undefined) return 'unknown-peer'
  const { name, state } = peering
  if (state !== 'ACTIVE') return 'peering-down'
  if (!tables.importedName(service, name).value) return 'not-exported'
  if (tables.instances(service, name).value.length === 0) return 'no-instance'
  return gatewaysOf(tables, name).gateways > 0 ? 'no-sidecar' : 'no-address'
}
