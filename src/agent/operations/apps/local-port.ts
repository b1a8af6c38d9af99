/** Turns a request of `import --listen` into an upstream, and examines its port on this host. */
import { createServer, isIP } from 'node:net'
import { coversAddress, isMissingAddress, listeningAddresses, listeningPorts } from '../../../lib/dial/listeners.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { MeshError } from '../../../lib/errors.ts'
import { hostPort, isLoopbackHost, splitHostPort } from '../../../lib/net/address.ts'
import { isOwnAddress, isSameAddress } from '../../../lib/net/own-addresses.ts'
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { allowedOrigins, appPortOf, portLine, portTarget, twinAddress } from '../../../mesh/catalog/managed-service.ts'
import { Upstream } from '../../../mesh/catalog/service.ts'
import { allowedOriginsKey, autoPorts, bothLoopbacksKey, holdPortKey, hostService } from '../../../mesh/catalog/single-host.ts'
import { validOrigin } from '../../../mesh/match/allowed-origin.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { PortRequest } from '../../../wire/sharing/apps.ts'
import type { ManagedServices } from './managed-services.ts'

const refusal = (text: AdviceText) => new MeshError('bad-request', text)

export const isAutoPort = (listen: string) => /(?:^|:)auto$/.test(listen)

/**
 * `before` is the service's present port. At the same address it keeps its settings, so that a repeated command breaks no user. `auto` keeps
 * its number, too; without `before`, the caller must replace the number.
 */
export function requestedPort({ service, peer, listen, allowedOrigins: given }: PortRequest, before: Upstream | undefined): Upstream {
  const numbered = isAutoPort(listen) ? listen.replace(/auto$/, String(before?.localBindPort ?? autoPorts.first)) : listen
  const at = splitHostPort(numbered.replace(/^(?:localhost:)?(?=\d+$)/, `${ipv4Loopback}:`))
  if (!at || isIP(at.host) === 0)
    throw refusal(
      'To listen, write a port from 1 to 65535, or an IP address and a port, such as 0.0.0.0:8080. For a free port, write auto.',
    )
  const isLoopback = isLoopbackHost(at.host)
  if (given?.length && !isLoopback) throw refusal('Only a port on loopback refuses web pages, so leave out --allow-origin.')
  const config: Record<string, unknown> = { ...before?.config, [holdPortKey]: true }
  const present = (before && allowedOrigins(before)) ?? []
  const isNew = before?.localBindPort !== at.port || !isSameAddress(before.localBindAddress || ipv4Loopback, at.host)
  if (isNew) config[bothLoopbacksKey] = true
  if (isNew || given) config[allowedOriginsKey] = given?.length === 0 ? [] : [...new Set([...present, ...(given ?? []).map(validOrigin)])]
  if (!isLoopback) delete config[allowedOriginsKey]
  return Upstream.parse({
    ...before,
    destinationName: nameKey(service),
    destinationPeer: nameKey(peer),
    localBindAddress: at.host,
    localBindPort: at.port,
    config,
  })
}

/** Throws if the port, or `localhost` at its number, belongs to something else. Returns warnings for a port that is open already. */
export async function demandFreePort(port: Upstream, managed: ManagedServices): Promise<string[]> {
  const number = port.localBindPort!
  const wanted = addressesOf(port)
  const clashes = (other: string) => wanted.some(each => coversAddress(other, each) || coversAddress(each, other))
  const held = managed.proxyOf(hostService)?.upstreams?.filter(each => each.localBindPort === number) ?? []
  const holder = held.find(each => portTarget(each) !== portTarget(port) && addressesOf(each).some(clashes))
  if (holder)
    throw refusal(
      advised`${portLine(holder)} already. Choose another port for --listen, or first run: ${isthmus`unimport ${portTarget(holder)}`}`,
    )
  const own = held.flatMap(addressesOf)
  const others = (await listeningAddresses(number)).filter(each => !own.some(address => isSameAddress(address, each)))
  if (held.some(each => portLine(each) === portLine(port)) && !others.some(clashes))
    return others.some(each => coversAddress(each, '::1'))
      ? [`another program listens on [::1]:${number}, so "localhost" may lead there`]
      : []
  const taken = others.find(clashes)
  if (taken) throw unusable(taken, number, 'EADDRINUSE')
  // Only Linux lists its listeners. Other systems let a socket share its port with one on a wildcard address.
  for (const address of [...wanted, ...(process.platform === 'linux' ? [] : ['0.0.0.0', '::'])]) {
    const code = await listenError(address, own.length > 0 ? 0 : number)
    // The sidecar may have the privilege that this process lacks.
    if (code && code !== 'EACCES' && (address === wanted[0] || !isMissingAddress(code))) throw unusable(address, number, code)
  }
  for (const name of managed.names()) {
    const app = managed.proxyOf(name)!
    if (appPortOf(app) === number && isOwnAddress(app.localServiceAddress!) && clashes(app.localServiceAddress!))
      throw refusal(
        `Port ${number} belongs to the app ${name}, whose callers would reach ${portTarget(port)}. Choose another port for --listen.`,
      )
  }
  return []
}

/** Returns the first number that `propose` offers and that is free on this host. A stopped app keeps its port. */
export async function findFreePort(managed: ManagedServices, propose: (busy: number[]) => Promise<number>): Promise<number> {
  const ofApps = managed.names().flatMap(name => appPortOf(managed.proxyOf(name)!) ?? [])
  const busy = new Set([...ofApps, ...(await listeningPorts())])
  for (;;) {
    const number = await propose([...busy])
    // Only Linux lists its listeners.
    for (const address of process.platform === 'linux' ? [] : [ipv4Loopback, '::1', '0.0.0.0', '::'])
      if ((await listenError(address, number)) === 'EADDRINUSE') busy.add(number)
    if (!busy.has(number)) return number
  }
}

/** Does not connect, because a connection would count as a call. */
export async function isPortOpen(port: Upstream): Promise<boolean> {
  const [address, number] = [addressesOf(port)[0]!, port.localBindPort!]
  if (process.platform !== 'linux') return (await listenError(address, number)) === 'EADDRINUSE'
  return (await listeningAddresses(number)).some(each => isSameAddress(each, address))
}

export function addressesOf(port: Upstream): string[] {
  return [port.localBindAddress || ipv4Loopback, twinAddress(port) ?? []].flat()
}

function listenError(host: string, port: number): Promise<string | undefined> {
  return new Promise(resolve => {
    const server = createServer(socket => socket.destroy())
    server.once('error', (error: NodeJS.ErrnoException) => resolve(error.code ?? error.message))
    server.listen(port, host, () => server.close(() => resolve(undefined)))
  })
}

function unusable(address: string, port: number, code: string): MeshError {
  const at = hostPort(address, port)
  if (code !== 'EADDRINUSE') return refusal(`Cannot listen on ${at} (${code}). Give --listen an address of this host.`)
  return refusal(`Another program listens on ${at} (EADDRINUSE), and would get calls to this port. Stop it, or choose another --listen.`)
}
