/**
 * Detects an app that rejects unknown Host headers. The sidecar does not read bodies, so the evidence is that the app has refused every
 * request for one host name, with a status that such apps use. Also detects an app that refuses the sidecar's own Host header or TLS
 * connection, as nginx does without a client certificate: it answers several requests in a row with 400.
 */
import { isIP } from 'node:net'
import type { TrafficReport } from '../../wire/proxies/traffic-report.ts'
import { isHostRefusal } from '../../mesh/match/host-rewrite.ts'

const limits = { hosts: 64, nameLength: 256, reportedMs: 60_000, run: 5 } as const

export class HostRefusals {
  readonly #accepted = new Set<string>()
  #lastAccepted = ''
  #refused: { host: string; status: number; atMs: number } | undefined
  #runLength = 0
  #runEndMs = 0

  /** `host` is the caller's Host, unless the sidecar has replaced it. `isTranslated` is true if it has done that, or has added TLS. */
  note(host: string | undefined, status: number, isTranslated: boolean): void {
    this.#runLength = isTranslated && status === 400 ? this.#runLength + 1 : 0
    if (this.#runLength > 0) this.#runEndMs = performance.now()
    if (host === undefined || host === this.#lastAccepted) return
    if (!isHostRefusal(status)) {
      if (this.#accepted.size < limits.hosts) this.#accepted.add(host.slice(0, limits.nameLength))
      this.#lastAccepted = host
      if (this.#refused?.host === host) this.#refused = undefined
    } else if (this.#accepted.size < limits.hosts && !this.#accepted.has(host) && isName(host))
      this.#refused = { host, status, atMs: performance.now() }
  }

  get refusesAll(): boolean {
    return this.#runLength >= limits.run && performance.now() - this.#runEndMs < limits.reportedMs
  }

  get recent(): TrafficReport['refusedHost'] {
    const refused = this.#refused
    return refused && performance.now() - refused.atMs < limits.reportedMs ? { host: refused.host, status: refused.status } : undefined
  }
}

/** True for a host name other than `localhost`. IP addresses are excluded, because apps that check the Host accept loopback addresses. */
function isName(host: string): boolean {
  const name = host.replace(/:\d+$/, '')
  return host.length <= limits.nameLength && name !== 'localhost' && !name.startsWith('[') && isIP(name) === 0
}
