/** Describes a shared app to the operator: its lines in a diff, and the warnings about its address. */
import { meshHost } from '../../../mesh/match/host-rewrite.ts'
import { hash, X509Certificate } from 'node:crypto'
import { coversAddress } from '../../../lib/dial/listeners.ts'
import { isLoopbackHost } from '../../../lib/net/address.ts'
import { certificateBlocks } from '../../../lib/tls/pem.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { type App, portLine, registeredTrust, shownAppUrl } from '../../../mesh/catalog/managed-service.ts'
import type { ProxyConfig } from '../../../mesh/catalog/service.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { hostSource, sourceAddressOf } from '../../../mesh/catalog/source-address.ts'
import type { Statement } from '../../../mesh/sharing/differences.ts'
import { addressesOf } from './local-port.ts'
import type { ManagedServices } from './managed-services.ts'

export function appStatements(name: string, proxy: ProxyConfig, protocol: string): Statement[] {
  const [{ ca, serverName }, source] = [registeredTrust(proxy), sourceAddressOf(proxy)]
  const lines = [
    shownAppUrl(proxy, protocol),
    ca && `verified by its own CA or pin (${shownCertificates(ca)})`,
    serverName && `verified as ${serverName}`,
    source && source !== hostSource && `dialled from ${source}`,
  ]
  return lines.flatMap((Text): Statement[] => (Text ? [{ Kind: 'app', Name: name, Service: name, Text }] : []))
}

function shownCertificates(pems: string): string {
  const { length } = certificateBlocks(pems)
  if (length === 1) return `fingerprint ${new X509Certificate(pems).fingerprint256}`
  return `${length} certificates, digest ${hash('sha256', pems).slice(0, 12)}`
}

/** `local` lists the app's addresses on this host, and `host` is the result of `hostHeaderOf`. */
export function* appNotes(app: App, local: readonly string[], host: string | undefined, managed: ManagedServices): Generator<string> {
  const { scheme, protocol, port, site } = parseAppUrl(app.url)
  if (site && host && host !== site && host !== meshHost) yield `the app gets the Host ${host} from --host-header, and not ${site}`
  if (protocol !== 'tcp' && local.includes(app.address) && !isLoopbackHost(app.address))
    yield `partners come from the address that is dialled, so Apache's "Require local" admits them; if the app listens on all addresses, write localhost instead of ${app.address}`
  for (const each of managed.proxyOf(hostService)?.upstreams ?? [])
    if (each.localBindPort === port && addressesOf(each).some(bound => local.some(address => coversAddress(bound, address))))
      yield `${portLine(each)}, so this share lets the partner call that service in your name`
  if ((scheme === 'postgres' || port === 5432) && !isLoopbackHost(app.sourceAddress ?? ''))
    yield `PostgreSQL sees the partner at this host's network address. Give the partner a role with a password, add this line to pg_hba.conf, and reload:\n  host DATABASE ROLE ${local.length > 0 ? 'samehost' : 'samenet'} scram-sha-256`
}
