/** Turns a request of `share --app` into the address that the sidecar will dial. It connects to nothing. */
import { X509Certificate } from 'node:crypto'
import { lookup } from 'node:dns/promises'
import { isIP } from 'node:net'
import { coversAddress } from '../../../lib/dial/listeners.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { MeshError } from '../../../lib/errors.ts'
import { type HostPort, isLoopbackHost } from '../../../lib/net/address.ts'
import { networkAddress } from '../../../lib/net/host-network.ts'
import { isOwnAddress, isSameAddress } from '../../../lib/net/own-addresses.ts'
import { certificateBlocks } from '../../../lib/tls/pem.ts'
import { parseAppUrl, parseServerName } from '../../../mesh/catalog/app-url.ts'
import { type App, registeredTrust, registeredUrl, withChange, appPortOf } from '../../../mesh/catalog/managed-service.ts'
import { type NodeService, ProxyConfig, listenAddress } from '../../../mesh/catalog/service.ts'
import { hostService, wanBindKey, wanBindPortKey } from '../../../mesh/catalog/single-host.ts'
import { hostSource, unusableSourceAddress, sourceAddressOf } from '../../../mesh/catalog/source-address.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { httpProxyPortKey, portOf } from '../../../mesh/config/proxy-settings.ts'
import { peerNamePattern, sidecarSuffix } from '../../../mesh/names/service-name.ts'
import type { AppRequest } from '../../../wire/sharing/apps.ts'

const refusal = (text: string) => new MeshError('bad-request', text)

export function demandAppName(name: string): void {
  if (!peerNamePattern.test(name)) throw refusal('An app needs one service name, of lower-case letters, digits and dashes.')
  if ([hostService, 'mesh-gateway', 'consul'].includes(name) || name.endsWith(sidecarSuffix))
    throw refusal(`isthmus uses the service name ${name} itself. Choose another one.`)
}

/** `ownPorts` are those of isthmus on this host. `local` in the result lists the app's IP addresses that belong to this host. */
export async function resolveApp(
  request: AppRequest,
  before: ProxyConfig | undefined,
  ownPorts: readonly HostPort[],
): Promise<{ app: App; local: string[] }> {
  const { url, scheme, host, port } = parseAppUrl(request.url)
  const found = await lookup(host, { all: true }).catch((error: NodeJS.ErrnoException) => {
    const text = `The name ${host} has no address (${error.code}), so nothing was changed. Correct the app's address.`
    throw new MeshError('bad-request', text, { reason: 'dns' })
  })
  const addresses = found.map(({ address }) =>
    ['0.0.0.0', '::', '::1'].some(each => isSameAddress(each, address)) ? ipv4Loopback : address,
  )
  const local = addresses.filter(isOwnAddress)
  if (ownPorts.some(each => each.port === port && local.some(own => isIP(each.host) === 0 || coversAddress(each.host, own))))
    throw refusal(`Port ${port} of this host belongs to isthmus itself, and cannot be shared. Give the port of your app.`)
  // A name stays a name, because a container's address changes, unless it stands for loopback.
  const address = isLoopbackHost(addresses[0]!) ? addresses[0]! : host
  // An app beyond loopback sees a network address anyway.
  const sourceAddress = request.sourceAddress ?? keptSource(before, address, port) ?? (isLoopbackHost(address) ? hostSource : undefined)
  if (sourceAddress === hostSource && networkAddress() === undefined)
    throw refusal(
      'The app would take the partner for a local client: avoiding that needs Linux and an IPv4 network address. If the app requires credentials from local clients too, add: --source-address 127.0.0.1',
    )
  if (sourceAddress === '::1')
    throw refusal('An app of --app must listen on IPv4. Let it listen on 127.0.0.1, and omit the source address.')
  if (request.ca && scheme !== 'https') throw refusal('A CA needs an app at an https:// address.')
  if (request.serverName && scheme !== 'https') throw refusal('A server name needs an app at an https:// address.')
  const kept = before && scheme === 'https' && registeredUrl(before)?.host === host ? registeredTrust(before) : {}
  const [ca, name] = [request.ca ?? kept.ca, request.serverName ?? kept.serverName]
  const app = {
    url,
    address,
    sourceAddress,
    ca: ca ? validCertificates(ca) : undefined,
    serverName: name ? parseServerName(name) : undefined,
  }
  const problem = unusableSourceAddress(withChange(before ?? ProxyConfig.parse({}), { app }))
  if (problem) throw refusal(`${problem.text}: ${problem.advice}.`)
  return { app, local }
}

/** A chosen source address stays while the app stays on its machine. An app at another port does not inherit the trust of 127.0.0.1. */
function keptSource(before: ProxyConfig | undefined, address: string, port: number): string | undefined {
  if (before?.localServiceAddress !== address) return undefined
  const source = sourceAddressOf(before)
  return source === ipv4Loopback && appPortOf(before) !== port ? undefined : source
}

/** Lists the ports on which this host's proxies serve the mesh, metrics or calls by name. `central` is the `Config` of proxy-defaults. */
export function proxyPorts(
  services: Iterable<NodeService>,
  nodeAddress: string,
  central: Readonly<Record<string, unknown>> | undefined,
): HostPort[] {
  return [...services]
    .filter(each => each.kind && !each.runsElsewhere)
    .flatMap(service => {
      const { config } = service.proxy
      const { address, port } = listenAddress({ node: { address: nodeAddress }, service })
      const wan = service.taggedAddresses?.['wan']
      const wanBind = config?.[wanBindKey]
      return [
        { host: address, port },
        { host: ipv4Loopback, port: portOf(config?.[httpProxyPortKey]) ?? 0 },
        wan ? { host: typeof wanBind === 'string' ? wanBind : wan.address, port: portOf(config?.[wanBindPortKey]) ?? wan.port } : [],
        metricsSettings(config, central)?.scrape ?? [],
      ].flat()
    })
}

/** Returns only the certificates, because the text may also contain the app's private key. */
function validCertificates(text: string): string {
  try {
    const pems = certificateBlocks(text).map(each => new X509Certificate(each).toString())
    if (pems.length > 0) return pems.join('')
  } catch {
    // A damaged certificate gets the same advice as a missing one.
  }
  throw refusal('The CA of the app must be certificates in PEM, which begin with "-----BEGIN CERTIFICATE-----".')
}
