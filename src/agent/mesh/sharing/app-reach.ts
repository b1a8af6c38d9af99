/** Explains the ways to an app at which partners look like local clients, or which a firewall drops (lib/dial/host-source.ts). */
import { chosenDialAddress, type DialTables, keepsEarlierAddress } from '../../state/catalog/entries/dial-address.ts'
import { ipv4LoopbackOf, secondLoopback } from '../../../lib/dial/loopback.ts'
import type { HostRoute } from '../../../lib/dial/host-source.ts'
import { dialAddressMeta } from '../../../mesh/catalog/dial-address.ts'
import { type NodeService, lanAddress } from '../../../mesh/catalog/service.ts'
import { hostSource, sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import { plainInstances } from '../../state/catalog/entries/linked-services.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** A terminating gateway reports nothing about its routes, so every instance on loopback counts. */
export function gatewayRoute(service: string, gateway: NodeService, tables: Tables): HostRoute | undefined {
  const source = tables.configEntry('service-defaults', service).value?.meta?.[sourceAddressMeta] || hostSource
  if (gateway.kind !== 'terminating-gateway' || source !== hostSource) return undefined
  return plainInstances(tables.instances(service).value).some(each => ipv4LoopbackOf(lanAddress(each).address)) ? 'host-address' : undefined
}

const firewall = "this host's firewall drops connections from its network address to 127.0.0.0/8, as on a Kubernetes node"
const sourceStep = `pass --source-address ${secondLoopback} to its sidecar or to "share --app", or set ${sourceAddressMeta} to that in the Meta of its service-defaults`

const looksLocal = (service: string) =>
  `The app of ${service} is dialled at the address from which partners come, so Apache's "Require local" admits them`

export function fallbackProblem(service: string): { text: string; advice: string } {
  return {
    text: `${looksLocal(service)}: ${firewall}.`,
    advice: `Allow those connections. If the app has no such rule, set ${dialAddressMeta} to host in the Meta of its service-defaults.`,
  }
}

export function routeProblem(service: string, route: string | undefined, tables: DialTables): { text: string; advice: string } | undefined {
  if (route === 'dropped')
    return {
      text: `Partners cannot reach the app of ${service}, because ${firewall}.`,
      advice: `Allow them. Or, if the app does not trust all of 127.0.0.0/8, ${sourceStep}.`,
    }
  if (chosenDialAddress(service, tables) === 'host') return undefined
  if (route === 'host-address-as-fallback') return fallbackProblem(service)
  if (route !== 'host-address' || !keepsEarlierAddress(service, tables)) return undefined
  return {
    text: `${looksLocal(service)}.`,
    advice: `To dial it at ${secondLoopback}, repeat the share command for ${service}. That needs service:write on it. For files and resources, set ${dialAddressMeta} to ${secondLoopback} in the Meta of its service-defaults. If its site is served only at the host's address, set that key to host.`,
  }
}
