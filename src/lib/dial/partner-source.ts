/**
 * Connects to an app on behalf of a partner (a caller of a peer, or a guest). Many apps trust their clients on loopback, so such a
 * connection to an app on loopback comes from another source address than those of local callers.
 */
import { isIPv4, type Socket } from 'node:net'
import { isLoopbackHost } from '../net/address.ts'
import { networkAddress } from '../net/host-network.ts'
import { plainAddress } from '../net/origin.ts'
import { dialFromSource, type AppTarget } from './app.ts'
import { refused, type Dialed } from './connect.ts'
import { ipv4Loopback, ipv4LoopbackOf, isIpv6Loopback, secondLoopback } from './loopback.ts'

/** Apps commonly trust only 127.0.0.1. Only Linux has the rest of 127.0.0.0/8. */
export const otherLoopback = process.platform === 'linux' ? secondLoopback : undefined

/** Listing the interfaces takes milliseconds, so a host without a network address repeats that at most this often. */
const recheckMs = 1000
let hadNetworkAddress = false
let checkedMs = -Infinity

/**
 * Returns the source address for partners where none is stated, or undefined outside Linux. Once the host has had a network address, the
 * result stays `host`, so that calls fail while that address is gone.
 */
export function defaultPartnerSource(): string | undefined {
  if (!hadNetworkAddress && performance.now() - checkedMs >= recheckMs) {
    hadNetworkAddress = networkAddress() !== undefined
    checkedMs = performance.now()
  }
  return hadNetworkAddress ? 'host' : otherLoopback
}

/**
 * Connects from `source` if the app is on IPv4 loopback. No source address helps at a unix socket or at ::1, so these are dialled as they
 * are; the agent refuses new shares of such apps, and reports the stored ones.
 */
export async function dialForPartner<App extends AppTarget>(
  app: App,
  source: string,
  dial: (app: App) => Promise<Dialed<Socket>>,
): Promise<Dialed<Socket>> {
  if (app.socketPath || isIpv6Loopback(app.address)) return dial(app)
  const dialLoopback = (address: string) => dialFromSource({ ...app, address, sourceAddress: source }, dial)
  const loopback = ipv4LoopbackOf(app.address)
  if (loopback !== undefined) return dialLoopback(loopback)
  // A host name may stand for loopback, as a host's own name does on Debian. The first connection then carries no byte.
  const dialed = await dial(app)
  const reached = dialed.ok ? plainAddress(dialed.stream.remoteAddress ?? '') : ''
  if (!dialed.ok || !isLoopbackHost(reached)) return dialed
  dialed.stream.destroy()
  if (isIPv4(reached)) return dialLoopback(reached)
  return { ...refused, cause: `${app.address} is ::1, where the app would take a partner for a local client; register ${ipv4Loopback}` }
}
