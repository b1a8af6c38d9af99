/**
 * Chooses the address at which a sidecar connects to its app. That is the registered address, or ::1 in place of 127.0.0.1 (see
 * lib/dial/loopback.ts). In a pod, the app's `fallback` address is tried if the connection is refused.
 */
import type { Socket } from 'node:net'
import { dialApp } from '../../lib/dial/app.ts'
import { type Dialed } from '../../lib/dial/connect.ts'
import { dialFromHost } from '../../lib/dial/host-source.ts'
import { ipv4Loopback, Loopback } from '../../lib/dial/loopback.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'
import { hostSource } from '../../mesh/catalog/source-address.ts'

type App = NonNullable<Self['app']>

const isRefused = (dialed: Dialed<Socket>) => !dialed.ok && dialed.cause === 'ECONNREFUSED'

export class AppAddress {
  readonly #loopback = new Loopback()
  #self: Self | undefined

  /**
   * Applies new settings and probes the app's loopback address. A sidecar's `self` changes when its app becomes healthy, so each worker
   * learns the address even without a call.
   */
  update(self: Self): void {
    if (self === this.#self) return
    this.#self = self
    if (!self.app || !this.#mayFallBack(self.app)) return
    const paths = [...self.expose, ...(self.exposedChecks?.paths ?? [])]
    for (const port of new Set([self.app.port, ...paths.map(each => each.localPathPort)])) if (port) void this.#loopback.observe(port)
  }

  dial(app: App, timeoutMs: number, dial: (app: App, timeoutMs: number) => Promise<Dialed<Socket>> = dialApp): Promise<Dialed<Socket>> {
    const { fallback, port } = app
    const dialFromSource = (at: App) =>
      at.sourceAddress === hostSource ? dialFromHost(at, ends => dial({ ...at, ...ends }, timeoutMs)) : dial(at, timeoutMs)
    const first = this.#mayFallBack(app)
      ? this.#loopback.connect(port, address => dial({ ...app, address }, timeoutMs), isRefused)
      : dialFromSource(app)
    return fallback ? first.then(dialed => (isRefused(dialed) ? dialFromSource({ ...fallback, port }) : dialed)) : first
  }

  /**
   * True if ::1 may be tried in place of 127.0.0.1. False if a source address is configured: its purpose is to keep the app from trusting
   * mesh calls as loopback calls, and ::1 is loopback too.
   */
  #mayFallBack({ address, port, socketPath, sourceAddress }: App): boolean {
    return address === ipv4Loopback && !socketPath && !sourceAddress && !this.#self?.othersIpv6Ports?.includes(port)
  }
}
