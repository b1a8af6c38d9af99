/**
 * Holds, in memory only, the latest traffic report of each proxy process that reports to this server. Proxies are asked for reports from the
 * first `read` until `watchMs` after the last one; then all reports are dropped.
 */
import { randomUUID } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { snapshotHeartbeatMs } from '../../../wire/proxies/internal-api.ts'
import type { HeardProxies, TrafficAsk, TrafficReport } from '../../../wire/proxies/traffic-report.ts'
import { ownCapabilities, type Capabilities } from '../../../wire/snapshots/proxy-capabilities.ts'

export const keptReportLimits = {
  watchMs: 30_000,
  /** The total rate of reports to aim for. With more processes than this, each one reports less often than once a second. */
  reportsPerSecond: 200,
  /** The limit on the total wire size of all stored reports. The oldest are dropped first. */
  bytes: 32 * 1024 * 1024,
  /** This limit keeps one proxy from evicting the reports of the others. */
  bytesPerProxy: 1024 * 1024,
  /** This limit keeps a service with many proxies from evicting the reports of other services. */
  bytesPerService: 16 * 1024 * 1024,
  certificates: 50_000,
} as const

interface Kept {
  report: TrafficReport
  atMs: number
  bytes: number
  service: string
}

export class ProxyReports {
  readonly #clock: Clock
  /** The reports of each proxy, one for each process, newest first. */
  readonly #kept = new LRUCache<string, Kept[]>({
    maxSize: keptReportLimits.bytes,
    sizeCalculation: all => all.reduce((sum, { bytes }) => sum + bytes, 1),
    dispose: all => this.#charge(all, -1),
  })
  readonly #bytesByService = new Map<string, number>()
  readonly #signed = new LRUCache<string, number>({ maxSize: keptReportLimits.certificates, sizeCalculation: () => 1 })
  /** The capabilities of each open snapshot stream, by proxy. */
  readonly #streams = new Map<string, Capabilities[]>()
  /** For each proxy that was asked for reports: how long it has been asked in vain, and when it was last asked. */
  readonly #awaited = new Map<string, { silentMs: number; askedMs: number; hasReported?: boolean }>()
  #watch: { sinceMs: number; ask: TrafficAsk; end: Timer } | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** The request for traffic reports to put into the `sync` lines of snapshot streams; undefined while no reports are wanted. */
  get ask(): TrafficAsk | undefined {
    return this.#watch?.ask
  }

  /** Returns `ask` for a `sync` line of this proxy. Silence is counted by these lines, so that a pause of this server does not count. */
  askOf(proxy: string): TrafficAsk | undefined {
    if (!this.#watch) return undefined
    const askedMs = this.#clock.monotonicMs()
    const last = this.#awaited.get(proxy) ?? { silentMs: 0, askedMs }
    if (this.streamsOf(proxy).some(each => each.has('traffic-reports')))
      this.#awaited.set(proxy, { ...last, askedMs, silentMs: last.silentMs + Math.min(snapshotHeartbeatMs, askedMs - last.askedMs) })
    return this.ask
  }

  get hasEnvoys(): boolean {
    return [...this.#streams.keys()].some(proxy => this.isEnvoy(proxy))
  }

  /** This is false for a proxy that has no snapshot stream from this server, even if it is an Envoy. */
  isEnvoy(proxy: string): boolean {
    return this.streamsOf(proxy).some(each => each.has('envoy'))
  }

  streamsOf(proxy: string): Capabilities[] {
    return this.#streams.get(proxy) ?? []
  }

  /** Registers a snapshot stream of the proxy until `close` is called. */
  follow(proxy: string, capabilities = ownCapabilities): { close(): void } {
    const streams = this.streamsOf(proxy)
    streams.push(capabilities)
    this.#streams.set(proxy, streams)
    return {
      close: () => {
        streams.splice(streams.indexOf(capabilities), 1)
        if (streams.length > 0) return
        this.#streams.delete(proxy)
        this.#kept.delete(proxy)
        this.#awaited.delete(proxy)
      },
    }
  }

  noteCertificate(proxy: string, validBeforeMs: number): void {
    this.#signed.set(proxy, validBeforeMs)
  }

  take(proxy: string, report: TrafficReport, bytes: number, service = proxy): void {
    if (!this.#watch) return
    const atMs = this.#clock.monotonicMs()
    if (this.#awaited.has(proxy)) this.#awaited.set(proxy, { silentMs: 0, askedMs: atMs, hasReported: true })
    const others = (this.#kept.get(proxy) ?? []).filter(each => each.report.process !== report.process && isValid(each, atMs))
    this.#kept.delete(proxy)
    let room = Math.min(keptReportLimits.bytesPerProxy, keptReportLimits.bytesPerService - (this.#bytesByService.get(service) ?? 0))
    const fitting = [{ report, atMs, bytes, service }, ...others].filter(each => (room -= each.bytes) >= 0)
    this.#charge(fitting, 1)
    this.#kept.set(proxy, fitting)
  }

  #charge(reports: readonly Kept[], sign: 1 | -1): void {
    for (const { service, bytes } of reports) {
      const sum = (this.#bytesByService.get(service) ?? 0) + sign * bytes
      if (sum > 0) this.#bytesByService.set(service, sum)
      else this.#bytesByService.delete(service)
    }
  }

  /** Returns the current reports, and asks proxies to keep reporting for another `watchMs`. */
  read(): HeardProxies {
    const nowMs = this.#clock.monotonicMs()
    const reports = [...this.#kept].flatMap(([proxy, all]) =>
      all.filter(each => isValid(each, nowMs)).map(({ report, atMs }) => ({ proxy, ageMs: nowMs - atMs, report })),
    )
    const processes = Math.max(reports.length, this.#streams.size, 1)
    const everyMs = Math.min(100, Math.ceil(processes / keptReportLimits.reportsPerSecond)) * 1000
    const sinceMs = this.#watch?.sinceMs ?? nowMs
    this.#watch?.end.cancel()
    this.#watch = {
      sinceMs,
      ask: { everyMs, round: this.#watch?.ask.round ?? randomUUID().slice(0, 8) },
      end: this.#clock.after(keptReportLimits.watchMs, () => this.close()),
    }
    // The request for reports reaches a proxy with the next heartbeat. If reports are spread over an interval, the first report may take
    // that much longer.
    const beginMs = everyMs > 1000 ? everyMs + snapshotHeartbeatMs : snapshotHeartbeatMs
    // Wait until each proxy has reported or counts as silent, but not for proxies that keep arriving.
    const silenceLimitMs = 2 * everyMs + 2.5 * snapshotHeartbeatMs
    const awaited = [...this.#awaited]
    const isAwaiting = awaited.some(([, each]) => !each.hasReported && each.silentMs < silenceLimitMs)
    const complete = this.#streams.size === 0 || nowMs - sinceMs >= beginMs + (isAwaiting ? silenceLimitMs + snapshotHeartbeatMs : 0)
    return {
      ...this.streams(),
      complete,
      reports,
      silent: awaited.flatMap(([proxy, { silentMs }]) => (silentMs < silenceLimitMs ? [] : proxy)),
    }
  }

  /** Returns only what is known without reports, and asks for none. */
  streams(): HeardProxies {
    const groups = new Map<string, { names: string[]; proxies: string[] }>()
    for (const [proxy, streams] of this.#streams)
      for (const [...names] of streams) {
        if (!groups.has(names.join())) groups.set(names.join(), { names, proxies: [] })
        groups.get(names.join())!.proxies.push(proxy)
      }
    return {
      complete: false,
      reports: [],
      following: [...this.#streams.keys()],
      signed: [...this.#signed],
      capabilities: [...groups.values()],
    }
  }

  /** Stops asking for reports, and drops the stored ones, until the next `read`. */
  close(): void {
    this.#watch?.end.cancel()
    this.#watch = undefined
    this.#kept.clear()
    this.#awaited.clear()
  }
}

function isValid({ atMs, report }: Kept, nowMs: number): boolean {
  return nowMs - atMs <= report.validMs
}
