/**
 * A script check: exit status 0 passes, 1 warns, everything else is critical. The program runs in its own process group, which is killed on
 * timeout or when the check is stopped, so that no process of a run stays behind.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import type { Readable } from 'node:stream'
import { formatDuration, timerDelay } from '../lib/duration.ts'
import { messageOf } from '../lib/errors.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { withDeadline } from './connect.ts'
import { defaultOutputSize, failure, type Outcome } from './poll.ts'

const defaultTimeoutMs = 30_000
const isWindows = process.platform === 'win32'

/** The program and its arguments; a `script` is run by the shell. Undefined for other checks. */
export function commandOf({ args, scriptArgs, script }: CheckDefinition): string[] | undefined {
  if (args?.length) return args
  if (scriptArgs?.length) return scriptArgs
  if (!script) return undefined
  return isWindows ? ['cmd', '/C', script] : ['/bin/sh', '-c', script]
}

export function checkScript(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const [program = '', ...args] = commandOf(definition) ?? []
  const timeoutMs = (definition.timeoutMs ?? 0) > 0 ? timerDelay(definition.timeoutMs!) : defaultTimeoutMs
  const run = (over: AbortSignal): Promise<Outcome> =>
    new Promise(resolve => {
      const child = spawn(program, args, { detached: !isWindows, stdio: ['ignore', 'pipe', 'pipe'], windowsHide: true })
      child.once('error', error => resolve(failure(messageOf(error), error)))
      const output = new Tail(definition.outputMaxSize || defaultOutputSize)
      // If no file descriptor is free, the child has no output streams, although the types say that it has. An `error` event follows.
      const streams: (Readable | undefined)[] = [child.stdout, child.stderr]
      for (const stream of streams) stream?.on('data', (chunk: Buffer) => output.add(chunk))
      let timedOut = false
      const onOver = () => {
        timedOut = true
        killGroup(child)
        // A process that left the group could keep the pipes open for ever.
        for (const stream of streams) stream?.destroy()
      }
      over.addEventListener('abort', onOver, { once: true })
      child.once('close', code => {
        over.removeEventListener('abort', onOver)
        const text = output.toString()
        if (timedOut) {
          const message = `Timed out (${formatDuration(timeoutMs)}) running check`
          return resolve({ status: 'critical', output: text === '' ? message : `${message}\n\n${text}` })
        }
        resolve({ status: code === 0 ? 'passing' : code === 1 ? 'warning' : 'critical', output: text })
      })
      if (over.aborted) onOver()
    })
  return withDeadline(definition, stop, run, timeoutMs)
}

function killGroup(child: ChildProcess): void {
  if (child.pid === undefined) return
  try {
    if (isWindows) child.kill('SIGKILL')
    else process.kill(-child.pid, 'SIGKILL')
  } catch {
    // The process has just ended.
  }
}

/** Keeps the last bytes of a program's output. */
class Tail {
  readonly #limit: number
  #bytes = Buffer.alloc(0)
  #total = 0

  constructor(limit: number) {
    this.#limit = limit
  }

  add(chunk: Buffer): void {
    this.#total += chunk.length
    const joined = chunk.length >= this.#limit ? chunk : Buffer.concat([this.#bytes, chunk])
    this.#bytes = Buffer.from(joined.subarray(Math.max(0, joined.length - this.#limit)))
  }

  toString(): string {
    const text = this.#bytes.toString('utf8')
    return this.#total > this.#bytes.length ? `Captured ${this.#bytes.length} of ${this.#total} bytes\n...\n${text}` : text
  }
}
