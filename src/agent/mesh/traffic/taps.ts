/**
 * Holds the open taps of one partition, in memory only. A tap (`isthmus tap`) streams a service's requests to a reader. The readers are
 * connected to the leader, which also receives the proxies' reports. While a tap is open, the leader periodically sends the list of taps to
 * the other servers, which forget the list when the updates stop. Each server passes a service's taps to that service's proxies in their
 * snapshot streams.
 */
import { randomUUID } from 'node:crypto'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { tapLimits, type Tap, type TapLine } from '../../../mesh/telemetry/tap.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { serverApi, type OpenTaps } from '../../../wire/cluster/server-link.ts'
import type { Servers } from '../../nodes/servers/servers.ts'

export interface TapsOptions {
  servers: Pick<Servers, 'isLeading'>
  others: { ask(path: string, answer: { parse(value: unknown): unknown }, body: OpenTaps): Promise<unknown> } | undefined
  clock: Clock
}

export interface TapReader {
  write(lines: readonly TapLine[]): void
  end(): void
}

const times = { repeatMs: 2000, forgetMs: 7000 } as const

export class Taps {
  readonly #options: TapsOptions
  readonly #open = new Map<string, { service: string; tap: Tap; reader: TapReader }>()
  #told: { taps: OpenTaps['taps']; untilMs: number } | undefined
  #timer: Timer | undefined

  constructor(options: TapsOptions) {
    this.#options = options
  }

  /** Throws if one more tap would exceed the limit for the service or for the cluster. */
  demandRoom(service: string): void {
    const { all, perService } = tapLimits
    if (this.#open.size >= all || (this.askOf(() => service)?.length ?? 0) >= perService)
      throw new MeshError('conflict', `Too many taps: ${perService} for a service and ${all} in the cluster at most; stop one of them`)
  }

  /** Opens a tap: the service's proxies report matching requests to `reader` until `close` is called. */
  open(service: string, filter: Omit<Tap, 'id'>, reader: TapReader): { close(): void } {
    const id = randomUUID()
    this.#open.set(id, { service, tap: { ...filter, id }, reader })
    this.#tell()
    return {
      close: () => {
        if (this.#open.delete(id)) this.#tell()
      },
    }
  }

  /** Returns the taps to put into a proxy's `sync` lines, or undefined if its service has none. */
  askOf(serviceOfProxy: () => string | undefined): Tap[] | undefined {
    if (this.#told && this.#told.untilMs < this.#options.clock.monotonicMs()) this.#told = undefined
    if (this.#open.size === 0 && this.#told === undefined) return undefined
    const name = serviceOfProxy() ?? ''
    const taps = [...this.#open.values(), ...(this.#told?.taps ?? [])].filter(({ service }) => isSameName(service, name))
    return taps.length === 0 ? undefined : taps.map(({ tap }) => tap)
  }

  /** Returns the tap's reader only if the tap is open for this service, so that a proxy cannot write into the taps of other services. */
  readerOf(id: string, service: string): TapReader | undefined {
    const open = this.#open.get(id)
    return open && isSameName(open.service, service) ? open.reader : undefined
  }

  /** Stores the list of open taps that the leader has sent. */
  follow({ taps }: OpenTaps): void {
    this.#told = { taps, untilMs: this.#options.clock.monotonicMs() + times.forgetMs }
  }

  /** Ends all taps. */
  close(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    const open = [...this.#open.values()]
    this.#open.clear()
    for (const { reader } of open) reader.end()
  }

  #tell(): void {
    const { servers, others, clock } = this.#options
    if (others && !servers.isLeading) return this.close()
    const taps = [...this.#open.values()].map(({ service, tap }) => ({ service, tap }))
    void others?.ask(serverApi.taps, { parse: () => undefined }, { taps })
    if (taps.length === 0) return this.close()
    this.#timer ??= clock.after(times.repeatMs, () => {
      this.#timer = undefined
      for (const { reader } of this.#open.values()) reader.write([{ kind: 'alive' }])
      this.#tell()
    })
  }
}
