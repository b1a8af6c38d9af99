/** Finds out whether a proxy passes a caller's own `x-isthmus-partner` header to a shared app. `share` and `check` both report that. */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { partnerHeader } from '../../../mesh/config/header-names.ts'
import { isHttp2, isHttpLike } from '../../../mesh/config/protocol.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

export interface ServingProxy {
  node: string
  proxy: NodeService
  capabilities: ReadonlySet<string>
}

/** Returns undefined if the proxy strips the header, or if the service is `tcp`, where the header never proves anything. */
export function forgedPartnerNote(
  service: string,
  { node, proxy, capabilities }: ServingProxy,
  tables: Tables,
): { text: string; advice: string } | undefined {
  const protocol = tables.protocol(service).value
  if (!isHttpLike(protocol)) return undefined
  const note = (cause: string, advice: string) => ({
    text: `Callers can forge ${partnerHeader} at ${service}: its proxy on ${node} ${cause}.`,
    advice: `If the app relies on that header, ${advice}.`,
  })
  if (!capabilities.has('envoy')) return undefined
  const config = { ...tables.configEntry('proxy-defaults', 'global').value?.config, ...proxy.proxy.config }
  if (config['envoy_public_listener_json']) return note('is an Envoy with a custom listener', 'use a proxy of isthmus')
  return isHttp2(protocol) ? note('is an Envoy, which forwards HTTP/2 trailers', 'use a proxy of isthmus') : undefined
}
