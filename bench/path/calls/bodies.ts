/** The bodies of all calls are parts of one random text. Each caller uses another part, so bytes of another call are noticed. */
import { setImmediate } from 'node:timers/promises'
import { seeded } from '../../../test/support/seeded.ts'

const random = seeded(1)
const text = Buffer.alloc(2 * 1024 * 1024)
for (let at = 0; at < text.length; at++) text[at] = random() * 256

/** A body that is written in `parts` pieces of `bytes`. */
export interface Shape {
  parts: number
  bytes: number
}

export function bodyOf(caller: number, { parts, bytes }: Shape): Buffer {
  return text.subarray(caller * 1009, caller * 1009 + parts * bytes)
}

/** Writes each piece in its own turn of the event loop, so that Node does not join them. */
export async function writeParts(stream: { write(bytes: Buffer): unknown }, body: Buffer, { bytes }: Shape): Promise<void> {
  for (let at = 0; at < body.length; at += bytes) {
    if (at > 0) await setImmediate()
    stream.write(body.subarray(at, at + bytes))
  }
}

/** Compares the bytes of a stream with the expected body as they arrive. */
export class BodyCheck {
  readonly #expected: Buffer
  #at = 0

  constructor(expected: Buffer) {
    this.#expected = expected
  }

  get isWrong(): boolean {
    return this.#at < 0
  }

  get isComplete(): boolean {
    return this.#at === this.#expected.length
  }

  readonly add = (bytes: Buffer): void => {
    const end = this.#at + bytes.length
    this.#at = !this.isWrong && bytes.equals(this.#expected.subarray(this.#at, end)) ? end : -1
  }
}
