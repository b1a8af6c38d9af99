/** Warns when a registration drops a setting that protects or connects partners. As in Consul, it replaces the instance as a whole. */
import type { NodeService } from '../catalog/service.ts'
import { sourceAddressKey } from '../catalog/source-address.ts'
import { memberMeta } from '../names/service-name.ts'

const consequences = {
  [sourceAddressKey]: 'the app sees callers as 127.0.0.1, unless its service-defaults set a source address',
  max_inbound_connections: 'that limit no longer applies',
  isthmus_terminate_http: 'the gateway passes TLS through for services without a router or splitter',
}

export function reregistrationNotes(before: NodeService | undefined, after: NodeService | undefined): string[] {
  if (!before || !after) return []
  const note = (field: string, read: (service: NodeService) => unknown, consequence: string) =>
    read(before) && read(after) === undefined ? [`this removes ${field} from ${before.id}, so ${consequence}`] : []
  return [
    ...Object.entries(consequences).flatMap(([key, text]) => note(`Proxy.Config.${key}`, each => each.proxy.config?.[key], text)),
    ...note(`Meta.${memberMeta}`, each => each.kind && each.meta?.[memberMeta], 'calls to that member no longer reach it'),
    ...note('TaggedAddresses.wan', each => each.kind === 'mesh-gateway' && each.taggedAddresses?.['wan'], 'peers dial another address'),
  ]
}
