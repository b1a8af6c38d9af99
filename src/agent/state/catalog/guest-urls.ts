/** The URLs at which guests call shared services. A guest is a partner that runs no mesh, and calls over HTTPS with client certificates. */
import { wanAddress } from '../../../mesh/catalog/service.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { guestHost, guestHostProblem } from '../../../mesh/names/guest-names.ts'
import type { Tables } from './tables/tables.ts'
import { namesLeadingTo } from './entries/chains.ts'

/** The default port of a mesh gateway, for a URL that is asked for before one is registered. */
const defaultPort = 8443

/** Returns undefined if `peer` is not a guest, or if no guest can call the service. It does not check the shares. */
export function guestUrl(service: string, peer: string, tables: Tables): string | undefined {
  const domain = tables.configEntry('mesh', 'mesh').value?.guests?.domain
  if (!domain || !tables.peering(peer).value?.guest) return undefined
  if (guestHostProblem(service, peer) !== undefined || !isHttpLike(tables.protocol(service).value)) return undefined
  const [gateway] = tables.gateways().value
  const port = gateway ? wanAddress(gateway).port : defaultPort
  return `https://${guestHost(service, peer, domain)}${port === 443 ? '' : `:${port}`}`
}

/** Returns the names that lead to the service, including its own, and that fit into a host name of the guest. */
export function guestNamesOf(service: string, guest: string, tables: Tables): string[] {
  return namesLeadingTo(tables, service).value.filter(name => guestHostProblem(name, guest) === undefined)
}
