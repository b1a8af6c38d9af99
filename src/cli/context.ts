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
  /** Standard output if it is a terminal, for commands that draw on it. Nothing is escaped here. */
  terminal?: WriteStream | undefined
  /** For the commands that run one program: the further file descriptors that this process has inherited. */
  descriptors?: readonly number[]
  /** Aborted when the output can no longer be written, so that endless commands stop. */
  unread?: AbortSignal
}

/** The words of the commands `run`, `lock` and `connect grpc`. */
const wrappers = new Set(['run', 'lock', 'grpc'])

export function processContext(): CliContext {
  const descriptors = process.argv.some(arg => wrappers.has(arg)) ? inheritedDescriptors() : []
  const unread = new AbortController()
  const { stdout, stderr } = process
  stdout.on('error', (error: NodeJS.ErrnoException) => {
    // For example `isthmus ... | head -1`: drop further output, but finish the command.
    if (error.code === 'EPIPE') return unread.abort()
    stderr.write(`cannot write the output: ${error.message}\n`)
    process.once('exit', () => (process.exitCode ||= 1))
  })
  stderr.on('error', () => undefined)
  const streams = { stdout: asText(stdout), stderr: asText(stderr), terminal: stdout.isTTY ? stdout : undefined }
  return {
    env: process.env,
    // Node creates this stream at its first use, and few commands read it.
    get stdin() {
      return process.stdin
    },
    ...streams,
    descriptors,
    unread: unread.signal,
  }
}

/** Names, values and errors come from other users and from peers, and must not control a terminal. Pipes and files get every byte. */
function asText(stream: WriteStream): CliContext['stdout'] {
  if (!stream.isTTY) return stream
  const decoder = new StringDecoder()
  return { write: text => stream.write(visibleLines(decoder.write(Buffer.from(text)))) }
}
