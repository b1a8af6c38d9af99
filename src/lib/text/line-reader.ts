/** Splits a stream of text into lines. */
import { StringDecoder } from 'node:string_decoder'

export class LineReader {
  readonly #maxLength: number
  readonly #onLine: (line: string) => void
  readonly #decoder = new StringDecoder('utf8')
  #rest = ''

  constructor(maxLength: number, onLine: (line: string) => void) {
    this.#maxLength = maxLength
    this.#onLine = onLine
  }

  /** Throws for a line that is too long. */
  push(chunk: Uint8Array): void {
    this.#rest += this.#decoder.write(Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength))
    let from = 0
    for (let at = this.#rest.indexOf('\n'); at >= 0; at = this.#rest.indexOf('\n', from)) {
      if (at - from > this.#maxLength) throw new Error('a line is too long')
      if (at > from) this.#onLine(this.#rest.slice(from, at))
      from = at + 1
    }
    if (from > 0) this.#rest = this.#rest.slice(from)
    if (this.#rest.length > this.#maxLength) throw new Error('a line is too long')
  }
}
