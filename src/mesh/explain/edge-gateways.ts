/** The ingress and API gateways of a set of config entries, with the listeners that their proxies would get. */
import type { ApiGateway, IngressGateway } from '../config/gateway-entry.ts'
import { apiListeners } from '../edge/api-gateway.ts'
import { ingressListeners } from '../edge/ingress.ts'
import type { EdgeListener } from '../snapshot/edge-listener.ts'
import type { EdgeSources } from '../edge/sources.ts'
import { protocolOf } from '../config/protocol.ts'
import type { EntrySet } from '../validation/entry-set.ts'

export type EdgeEntry = ApiGateway | IngressGateway

export function edgeEntries(entries: EntrySet): EdgeEntry[] {
  return [...entries.all('api-gateway'), ...entries.all('ingress-gateway')]
}

export function sourcesIn(entries: EntrySet): EdgeSources {
  return {
    protocolOf: service => protocolOf(entries.serviceDefaults(service), entries.proxyDefaults()),
    certificate(kind, name) {
      const inline = kind === 'file-system-certificate' ? undefined : entries.get('inline-certificate', name)
      if (inline) return { source: 'inline', name: inline.name, certPem: inline.certificate }
      const files = kind === 'inline-certificate' ? undefined : entries.get('file-system-certificate', name)
      return files && { source: 'files', name: files.name, certFile: files.certificate, keyFile: files.privateKey }
    },
  }
}

/** `services` lists the services in the mesh, to expand the `*` of an ingress gateway. */
export function listenersIn(
  entries: EntrySet,
  entry: EdgeEntry,
  services: () => readonly string[],
  sources = sourcesIn(entries),
): EdgeListener[] {
  if (entry.kind === 'ingress-gateway') return ingressListeners(entry, { ...sources, services })
  return apiListeners(entry, [...entries.all('http-route'), ...entries.all('tcp-route')], sources)
}

export function servicesBehind(listeners: readonly EdgeListener[]): string[] {
  const rules = listeners.flatMap(({ hosts }) => hosts.flatMap(host => host.rules))
  return [...new Set(rules.flatMap(({ targets }) => targets.map(each => each.service)))]
}
