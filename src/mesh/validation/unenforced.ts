/**
 * Finds settings that restrict access but that no proxy would enforce. Writing such a setting is refused. If one is stored
 * already, it still loads, and is reported as a problem.
 */
import { invalidDialAddress } from '../catalog/dial-address.ts'
import { matchOf } from '../edge/api-gateway.ts'
import { isParent, listenersOf, servicesOf } from '../edge/binding.ts'
import { routeMatchOf } from '../edge/edge-routes.ts'
import { providersOfEntry } from '../edge/edge-tokens.ts'
import { opensslCipher, tlsVersion } from '../config/tls-settings.ts'
import { RouteTable } from '../routing/route-table.ts'
import type { ConfigEntry, Mesh } from '../config/config-entry.ts'
import type { ApiGateway, HttpRoute } from '../config/gateway-entry.ts'
import { ignoredTrust } from '../config/key-source.ts'
import type { TerminatingGateway } from '../config/terminating-entry.ts'
import { unenforcedExtension } from '../catalog/unenforced-extension.ts'
import type { Unenforced } from '../config/entry-problems.ts'
import { invalidSourceMeta } from '../catalog/source-address.ts'

/** Returns the first unenforced setting of an entry, without regard to other entries. */
export function unenforcedSetting(entry: ConfigEntry): Unenforced | undefined {
  if (entry.kind === 'service-defaults')
    return unenforcedExtension(entry.envoyExtensions) ?? invalidSourceMeta(entry.meta) ?? invalidDialAddress(entry.meta)
  if (entry.kind === 'proxy-defaults') return unenforcedExtension(entry.envoyExtensions)
  if (entry.kind === 'http-route') return ofRoute(entry)
  if (entry.kind === 'api-gateway') return ofListeners(entry)
  if (entry.kind === 'terminating-gateway') return ofLinks(entry)
  if (entry.kind === 'mesh') return ofCiphers(entry)
  if (entry.kind === 'jwt-provider') return ignoredTrust(entry.jsonWebKeySet?.remote ?? {})
  return undefined
}

/**
 * Reports a route that requires a JWT but does not attach to one of its parent gateways, where other routes would get its requests. If no
 * gateway exists, nothing is served and nothing is reported.
 */
export function unboundGuard(route: HttpRoute, gateways: readonly ApiGateway[]): Unenforced | undefined {
  if (gateways.length === 0 || providersOfEntry(route).length === 0) return undefined
  if (!route.parents?.length) return { text: 'it requires a JWT, but has no Parents', advice: 'name its api-gateway, or delete the route' }
  for (const parent of route.parents) {
    const name = JSON.stringify(parent.name)
    const gateway = gateways.find(each => isParent(parent, each))
    if (gateway === undefined)
      return {
        text: `it requires a JWT, but the api-gateway ${name} does not exist`,
        advice: 'correct Parents, or write the api-gateway first',
      }
    if (listenersOf(route, parent, gateway).length === 0)
      return {
        text: `it requires a JWT, but no HTTP listener of ${name} matches its SectionName and Hostnames`,
        advice: 'make them match a listener, or delete the route',
      }
  }
  return undefined
}

function ofRoute(route: HttpRoute): Unenforced | undefined {
  for (const [i, { filters, matches }] of (route.rules ?? []).entries()) {
    if (!filters.jwt?.providers.length) continue
    if (servicesOf(route).length === 0)
      return { text: `Rules[${i}] requires a JWT, but a route without Services is not served`, advice: 'name a service' }
    const parsed = matches.flatMap(each => matchOf(each) ?? [])
    const problems: string[] = []
    void new RouteTable(parsed.map(routeMatchOf), problems)
    if (problems.length > 0 || parsed.length < matches.length)
      return { text: `Rules[${i}] requires a JWT, but one of its Matches is invalid`, advice: 'correct it; a regex has the syntax of RE2' }
  }
  return undefined
}

function ofListeners({ listeners }: ApiGateway): Unenforced | undefined {
  for (const { name, port, tls } of listeners) {
    const first = listeners.find(each => each.port === port)!
    const listener = `the listener ${JSON.stringify(name)}`
    const ciphers = tls.cipherSuites ?? []
    if (!tls.certificates?.length && (tls.minVersion.startsWith('TLSv') || ciphers.length > 0))
      return { text: `${listener} restricts TLS, but serves plain text`, advice: 'set TLS.Certificates, or remove TLS' }
    if (tlsVersion(first.tls.minVersion, 'TLSv1.2') === 'TLSv1.3') continue
    const offered = first.tls.cipherSuites ?? []
    if (tls.minVersion === 'TLSv1_3' || (ciphers.length > 0 && (offered.length === 0 || offered.some(each => !ciphers.includes(each)))))
      return {
        text: `${listener} restricts TLS more than ${JSON.stringify(first.name)}, whose settings apply to port ${port}`,
        advice: 'give both the same MinVersion and CipherSuites',
      }
  }
  return undefined
}

function ofLinks({ services }: TerminatingGateway): Unenforced | undefined {
  const link = services?.find(({ sni, caFile }) => sni && !caFile)
  if (link === undefined) return undefined
  return {
    text: `Services[${JSON.stringify(link.name)}] has SNI but no CAFile, so the gateway connects without TLS`,
    advice: 'set CAFile, or remove SNI',
  }
}

function ofCiphers({ tls }: Mesh): Unenforced | undefined {
  for (const [name, { cipherSuites = [] } = {}] of Object.entries({ Incoming: tls?.incoming, Outgoing: tls?.outgoing })) {
    if (cipherSuites.length > 0 && cipherSuites.every(each => opensslCipher(each) === undefined))
      return {
        text: `TLS.${name}.CipherSuites names no supported suite of TLS 1.2`,
        advice: 'name one, such as TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256',
      }
  }
  return undefined
}
