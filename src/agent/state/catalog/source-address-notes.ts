/** The warning of a share whose app would take the partner for a local client. */
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { isLoopbackHost } from '../../../lib/net/address.ts'
import { podSourceAddress } from '../../../mesh/catalog/kubernetes.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { isManaged } from '../../../mesh/catalog/single-host.ts'
import { hostSource, sidecarSourceAddress, sourceAddressKey, sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import type { Tables } from './tables/tables.ts'

const sidecarAdvice = `On Linux, start its sidecar with --source-address host (Proxy.Config.${sourceAddressKey})`
const podAdvice = 'Give its pods the annotation isthmus.mesh/source-address: host'
/** RabbitMQ recognizes a local client by the address that it listens on, which no source address changes. */
const amqpPorts = new Set<number | undefined>([5671, 5672])
const amqpNote =
  'a RabbitMQ that listens only on 127.0.0.1 lets the partner log in as guest. Make it listen on all addresses, or delete that user'

export function sourceAddressNotes(service: string, tables: Tables, instances = tables.connectInstances(service).value): string[] {
  const note = (seen: string, advice: string) => [
    `${service === '*' ? 'by default, each app that was not shared with --app' : `the app of ${service}`} sees the partner as ${seen}, and may trust it like a local client. ${advice}, or make the app require credentials from there`,
  ]
  const ofService = tables.configEntry('service-defaults', service).value?.meta?.[sourceAddressMeta]
  if (instances.length === 0)
    return ofService === hostSource || isRouted(service, tables) ? [] : note(ofService || ipv4Loopback, sidecarAdvice)
  for (const sidecar of instances.filter(each => each.service.kind === 'connect-proxy')) {
    if (sidecar.service.proxy.localServiceSocketPath) return note('a user of its unix socket', 'Register a TCP port with a source address')
    const seen = loopbackSeen(sidecar, ofService, tables)
    if (seen && isManaged(sidecar.service)) return note(seen, 'On Linux, repeat share --app with --source-address host')
    if (seen) return note(seen, tables.pod(sidecar.node.address).value ? podAdvice : sidecarAdvice)
  }
  return instances.some(each => amqpPorts.has(each.service.proxy.localServicePort)) ? [amqpNote] : []
}

/** The loopback address from which the sidecar connects to its app; undefined if it connects from a network address. */
function loopbackSeen({ node, service }: CheckServiceNode, ofService: string | undefined, tables: Tables): string | undefined {
  const source = sidecarSourceAddress(service, ofService)
  if (source === hostSource) return undefined
  const pod = tables.pod(node.address).value
  if (pod?.mode) return `${source ?? podSourceAddress}${pod.isCaptured ? ' if it listens only on loopback' : ''}`
  const app = service.proxy.localServiceAddress || ipv4Loopback
  return source ?? (app === '::1' ? app : isLoopbackHost(app) ? ipv4Loopback : undefined)
}

/** True if the service has a router, a splitter or a redirect, and so may have no app of its own. */
export function isRouted(service: string, tables: Tables): boolean {
  const hasRoutes = (['service-router', 'service-splitter'] as const).some(kind => tables.configEntry(kind, service).value)
  return hasRoutes || tables.configEntry('service-resolver', service).value?.redirect !== undefined
}
