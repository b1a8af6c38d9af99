/**
 * Writes log lines. Failures never reach the code that logs: with a full disk or a reader that is gone, lines are dropped and counted. The
 * next line that can be written is preceded by that number.
 */
import { writeSync } from 'node:fs'
import { standardStream } from './standard-streams.ts'

export interface LogSink {
  write(line: string): void
}

/**
 * How long to wait for a slow reader before dropping the line. The wait blocks requests too, so it is short. After a line was dropped,
 * later lines are dropped without a wait until a write succeeds again.
 */
const retries = { tries: 20, eachMs: 5 } as const
const sleeper = new Int32Array(new SharedArrayBuffer(4))

export class LogOutput implements LogSink {
  readonly #descriptor: () => number
  readonly #format: (line: string) => string
  #lost = 0
  /** The last line was cut, so the next one must start on a new line. */
  #cut = false

  /**
   * `descriptor` is a file descriptor, or a function that opens one and may throw. `format` rewrites each line, including the notice about
   * lost lines.
   */
  constructor(descriptor: number | (() => number), format = (line: string) => line) {
    this.#format = format
    this.#descriptor = typeof descriptor === 'number' ? () => descriptor : descriptor
  }

  /** Lines dropped since the last one that was written. */
  get lost(): number {
    return this.#lost
  }

  write(line: string): void {
    const before = this.#lost === 0 ? '' : this.#format(lostLine(this.#lost, line.startsWith('{')))
    if (this.#writeAll(`${this.#cut ? '\n' : ''}${before}${this.#format(line)}`)) this.#lost = 0
    else this.#lost += 1
  }

  #writeAll(text: string): boolean {
    const bytes = Buffer.from(text)
    let [at, tries] = [0, 0]
    while (at < bytes.length) {
      try {
        const descriptor = this.#descriptor()
        at += descriptor === 1 || descriptor === 2 ? standardStream(descriptor).write(bytes.subarray(at)) : writeSync(descriptor, bytes, at)
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EAGAIN' || this.#lost > 0 || ++tries > retries.tries) {
          if (at > 0) this.#cut = true
          return false
        }
        Atomics.wait(sleeper, 0, 0, retries.eachMs)
      }
    }
    this.#cut = false
    return true
  }
}

function lostLine(lost: number, isJson: boolean): string {
  const time = new Date().toISOString()
  const msg = 'log lines were lost because they could not be written'
  return isJson ? `${JSON.stringify({ level: 'warn', time, lost, msg })}\n` : `${time} [WARN]  agent: ${msg}: lost=${lost}\n`
}
