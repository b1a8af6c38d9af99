/**
 * Chooses the loopback address of the app of a pod or of `isthmus run`. An app that binds `localhost` may get only ::1, so that is tried
 * when 127.0.0.1 refuses. Another program may have the same port on ::1, and must not get the app's calls while the app is down. So ::1 is
 * never tried for a port that was ever open on 127.0.0.1.
 */
import { isIPv4, isIPv6 } from 'node:net'
import { isLoopbackHost } from '../net/address.ts'
import { plainAddress } from '../net/origin.ts'
import { listeningAddresses } from './listeners.ts'

export const ipv4Loopback = '127.0.0.1'
export const ipv6Loopback = '::1'
/** A loopback address that apps do not take for that of a local client. Operators also write it in `isthmus-dial-address`. */
export const secondLoopback = '127.0.0.6'

/** Returns the address in 127.0.0.0/8 that a connection to `host` reaches, if that is known without a lookup. */
export function ipv4LoopbackOf(host: string): string | undefined {
  const address = host === 'localhost' || host === '0.0.0.0' ? ipv4Loopback : plainAddress(host)
  return isIPv4(address) && isLoopbackHost(address) ? address : undefined
}

export function isIpv6Loopback(host: string): boolean {
  return host === '::' || (isIPv6(plainAddress(host)) && isLoopbackHost(host))
}

/**
 * The name of the health check that the program of `isthmus run` gets if it defines none. This check falls back to ::1 as the sidecar
 * does, whereas any other check uses only its configured address.
 */
export const appCheckName = 'App Listening'

const foreignPorts = new Set<number>()

/** Records that another program listened on this port of ::1 before this process started its app. */
export function noteForeignListener(port: number): void {
  foreignPorts.add(port)
}

export class Loopback {
  readonly #ipv4Ports = new Set<number>()

  /**
   * Connects to 127.0.0.1, and to ::1 if that is refused and allowed. `attempt` connects to one address. If both fail, the result for
   * 127.0.0.1 is returned.
   */
  async connect<Result extends { ok: boolean }>(
    port: number,
    attempt: (address: string) => Promise<Result>,
    isRefused: (result: Result) => boolean,
  ): Promise<Result> {
    const first = await attempt(ipv4Loopback)
    if (first.ok) this.#ipv4Ports.add(port)
    if (!isRefused(first) || this.#ipv4Ports.has(port) || foreignPorts.has(port)) return first
    const second = await attempt(ipv6Loopback)
    return second.ok ? second : first
  }

  /** Records whether the port is open on 127.0.0.1, so that this is known before the first call to the app. */
  async observe(port: number): Promise<void> {
    if (this.#ipv4Ports.has(port)) return
    if ((await listeningAddresses(port)).some(each => each === ipv4Loopback || each === '0.0.0.0')) this.#ipv4Ports.add(port)
  }
}
