/** The environment and standard streams of a command. Tests pass their own. */
import { StringDecoder } from 'node:string_decoder'
import type { WriteStream } from 'node:tty'
import { visibleLines } from '../lib/text/escaped-text.ts'
import { inheritedDescriptors } from './process/inherited-descriptors.ts'

export interface CliContext {
  env: Readonly<Record<string, string | undefined>>
  stdin: AsyncIterable<Buffer | string>
  stdout: { write(text: string | Buffer): unknown }
  stderr: { write(text: string): unknown }
  /** Standard output if it is a terminal, for commands that draw on it. Unlike `stdout`, this stream does not escape control characters. */
  terminal?: WriteStream | undefined
  /** True if standard error is a terminal. */
  isInteractive?: boolean
  /** Inherited file descriptors above 2, which commands such as `run` pass on to their program. */
  descriptors?: readonly number[]
  /** Aborted when the reader of standard output closes the pipe, so that streaming commands stop. */
  unread?: AbortSignal
}

/** Arguments that identify the commands which run another program: `run`, `lock` and `connect grpc`. */
const wrappers = new Set(['run', 'lock', 'grpc'])

export function processContext(): CliContext {
  const descriptors = process.argv.some(arg => wrappers.has(arg)) ? inheritedDescriptors() : []
  const unread = new AbortController()
  const { stdout, stderr } = process
  stdout.on('error', (error: NodeJS.ErrnoException) => {
    // The reader has closed the pipe, as in `isthmus ... | head -1`. Drop further output, but finish the command.
    if (error.code === 'EPIPE') return unread.abort()
    stderr.write(`cannot write the output: ${error.message}\n`)
    process.once('exit', () => (process.exitCode ||= 1))
  })
  stderr.on('error', () => undefined)
  const streams = {
    stdout: asText(stdout),
    stderr: asText(stderr),
    terminal: stdout.isTTY ? stdout : undefined,
    isInteractive: stderr.isTTY,
  }
  return {
    env: process.env,
    // Use a getter, because Node creates stdin on first access and few commands read it.
    get stdin() {
      return process.stdin
    },
    ...streams,
    descriptors,
    unread: unread.signal,
  }
}

/**
 * Escapes control characters on a terminal, because names, values and errors come from other users and peers, who must not be able to
 * control it. Output to pipes and files is unchanged.
 */
function asText(stream: WriteStream): CliContext['stdout'] {
  if (!stream.isTTY) return stream
  const decoder = new StringDecoder()
  return { write: text => stream.write(visibleLines(decoder.write(Buffer.from(text)))) }
}
