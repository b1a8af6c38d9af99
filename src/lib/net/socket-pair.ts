/** Two ends of a connection in memory, with what `node:http` needs of a socket. */
import { Duplex } from 'node:stream'

class End extends Duplex {
  other!: End
  /** Callback of the other end's write, while that write waits for this end to read. */
  #written: (() => void) | undefined
  #timer: NodeJS.Timeout | undefined

  setTimeout(ms: number): this {
    clearTimeout(this.#timer)
    this.#timer = ms > 0 ? setTimeout(() => this.emit('timeout'), ms).unref() : undefined
    return this
  }

  unref(): this {
    return this
  }

  override _read(): void {
    const written = this.#written
    this.#written = undefined
    written?.()
  }

  override _writev(chunks: { chunk: Buffer }[], done: () => void): void {
    const { other } = this
    // As over a network, the reader does not run within the call of the writer.
    process.nextTick(() => {
      other.#timer?.refresh()
      if (other.destroyed || other.push(Buffer.concat(chunks.map(each => each.chunk)))) done()
      else other.#written = done
    })
  }

  override _final(done: () => void): void {
    this.other.push(null)
    done()
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearTimeout(this.#timer)
    this._read()
    process.nextTick(() => this.other.push(null))
    done(error)
  }
}

export function socketPair(): [Duplex, Duplex] {
  const [a, b] = [new End({ allowHalfOpen: false }), new End({ allowHalfOpen: false })]
  a.other = b
  b.other = a
  return [a, b]
}
