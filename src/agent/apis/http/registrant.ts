/**
 * Determines where a registration comes from, and whether its token has `node:write`. Without that permission, only the registrant's own
 * address counts as verified.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../../lib/net/origin.ts'
import { isOwnAddress, isSameAddress } from '../../../lib/net/own-addresses.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { forwardingHeaders, isForwarded } from './guard.ts'
import type { CommonCall } from './route.ts'

export interface Registrant {
  hasNodeWrite: boolean
  /** True if the request comes from this agent's host. */
  isLocal: boolean
  /** The address at which other hosts reach the registrant. Empty if a proxy or another agent hides it. */
  address: string
}

export function isFromThisHost(origin: Origin, headers: IncomingMessage['headers']): boolean {
  return (
    !isForwarded(headers) &&
    (origin.kind === 'unix' || origin.kind === 'loopback' || (origin.kind === 'tcp' && isOwnAddress(origin.address)))
  )
}

export function headersOf({ header }: Pick<CommonCall, 'header'>): IncomingMessage['headers'] {
  return Object.fromEntries(forwardingHeaders.map(name => [name, header(name)]))
}

export function registrantOf(call: CommonCall, node: string): Registrant {
  const { caller, origin, agent } = call
  const headers = headersOf(call)
  const isLocal = isFromThisHost(origin, headers)
  const remote = origin.kind === 'tcp' && !isForwarded(headers) ? origin.address : ''
  return {
    hasNodeWrite: caller.overlooks || caller.may('node', 'write', node),
    isLocal,
    address: isLocal ? agent.config.advertiseAddr : remote,
  }
}

/** Marks an instance whose address is not known to be the registrant's. `nodeAddress` applies if the instance has none. */
export function withAddressMark<S extends Partial<NodeService>>(service: S, nodeAddress: string, registrant: Registrant): S {
  const isVerified = registrant.hasNodeWrite || isSameAddress(service.address || nodeAddress, registrant.address)
  return isVerified ? service : { ...service, isAddressUnverified: true }
}
