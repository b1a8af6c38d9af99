/**
 * Spares a working app the connections of its TCP check. MySQL bans a host after 100 connections without a login, and sshd and TLS servers
 * log each one. The check connects only after a failed call, or when a local app's listening socket has disappeared, and then until one
 * connection succeeds.
 */
import { tlsCause } from '../mesh/catalog/check-cause.ts'
import { dialApp, dialFromSource } from '../lib/dial/app.ts'
import { coversAddress, recentListeners } from '../lib/dial/listeners.ts'
import { ipv4Loopback } from '../lib/dial/loopback.ts'
import { lateFault, type TlsFault } from '../lib/dial/tls-fault.ts'
import { isOwnAddress } from '../lib/net/own-addresses.ts'
import { appTlsOf, registeredUrl } from '../mesh/catalog/managed-service.ts'
import type { ProxyConfig } from '../mesh/catalog/service.ts'
import { sourceAddressOf } from '../mesh/catalog/source-address.ts'
import { parseAddress } from './connect.ts'
import { failure, type Outcome } from './poll.ts'

export class OnDemandProbe {
  readonly #address: string
  #isSuspect: boolean
  /** An app behind a NAT rule, such as a container's published port, may work without a listening socket. */
  #hadListener = true

  constructor(address: string, status: string) {
    this.#address = address
    this.#isSuspect = status !== 'passing'
  }

  suspect(): void {
    this.#isSuspect = true
  }

  async run(connect: () => Promise<Outcome>): Promise<Outcome> {
    const { host = '', port = 0 } = parseAddress(this.#address) ?? {}
    if (isOwnAddress(host)) {
      const hasListener = (await recentListeners(port)).some(each => coversAddress(each, host))
      if (this.#hadListener && !hasListener) this.suspect()
      this.#hadListener = hasListener
    }
    if (!this.#isSuspect) return { status: 'passing', output: `No connection to ${this.#address} has failed` }
    this.#isSuspect = false
    const outcome = await connect()
    if (outcome.status !== 'passing') this.suspect()
    return outcome
  }
}

const connectMs = 5000
const alertMs = 1000

/** Probes an `https://` app with a handshake, because calls also fail if its certificate cannot be verified. */
export async function probeTlsApp(proxy: ProxyConfig): Promise<Outcome> {
  const app = { address: proxy.localServiceAddress ?? ipv4Loopback, port: 0, sourceAddress: sourceAddressOf(proxy), tls: appTlsOf(proxy) }
  const dialed = await dialFromSource(app, at => dialApp(at, connectMs))
  const subject = `TLS connect ${registeredUrl(proxy)?.url}`
  const refused = (fault: TlsFault): Outcome => ({ status: 'critical', output: `${subject}: ${fault.text}`, cause: tlsCause(fault) })
  if (!dialed.ok)
    return dialed.tlsFault ? refused(dialed.tlsFault) : failure(`${subject}: ${dialed.cause ?? dialed.reason}`, { code: dialed.cause })
  const timer = setTimeout(() => dialed.stream.destroy(), alertMs)
  const fault = await lateFault(dialed.stream.end().resume())
  clearTimeout(timer)
  dialed.stream.destroy()
  return fault ? refused(fault) : { status: 'passing', output: `${subject}: Success` }
}
