/** A socket that tests control. */
import { Duplex } from 'node:stream'
import { settle } from '../fake-clock.ts'

/** Copies written data at once, like the kernel. A test decides when a write is complete. */
export class HandSocket extends Duplex {
  written: Buffer[] = []
  /** While true, writes do not complete. */
  blocked = false
  #waiting: (() => void) | undefined

  constructor() {
    super({ allowHalfOpen: true, writableHighWaterMark: 16 * 1024 })
  }

  override _read(): void {}

  override _write(chunk: Buffer, _encoding: string, done: () => void): void {
    this.written.push(Buffer.from(chunk))
    if (this.blocked) this.#waiting = done
    else done()
  }

  /** Receives data from the other side; each chunk is a separate read. */
  async hear(...chunks: readonly Buffer[]): Promise<void> {
    for (const chunk of chunks) {
      this.push(Buffer.from(chunk))
      await settle()
    }
  }

  unblock(): void {
    this.blocked = false
    const waiting = this.#waiting
    this.#waiting = undefined
    waiting?.()
  }
}
