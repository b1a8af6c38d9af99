/** Repeats the check of the host's names. A fault counts once two checks in a row have found it, because /etc/hosts follows a change late. */
import type { Clock, Timer } from '../../lib/clock.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { NamesFault } from '../../wire/dns/host-names.ts'

const intervalMs = { healthy: 30_000, faulty: 5000 } as const

export class NamesWatch {
  /** Undefined until the first result. */
  faults: NamesFault[] | undefined
  readonly #check: () => Promise<NamesFault[]>
  readonly #clock: Clock
  #last: NamesFault[] = []
  #timer: Timer | undefined

  constructor(check: () => Promise<NamesFault[]>, clock: Clock) {
    this.#check = check
    this.#clock = clock
    this.#schedule(intervalMs.faulty)
  }

  close(): void {
    this.#timer?.cancel()
    this.#timer = undefined
  }

  #schedule(delayMs: number): void {
    this.#timer = this.#clock.after(delayMs, () => void this.#run())
  }

  async #run(): Promise<void> {
    const found = await this.#check()
    const isConfirmed = found.length === 0 || found.some(({ code }) => this.#last.some(each => each.code === code))
    if (isConfirmed && !isSameJson(found, this.faults)) this.faults = found
    this.#last = found
    if (this.#timer) this.#schedule(found.length === 0 ? intervalMs.healthy : intervalMs.faulty)
  }
}
