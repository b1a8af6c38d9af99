/** The environment and standard streams of a command. Tests pass their own. */
import { StringDecoder } from 'node:string_decoder'
import type { WriteStream } from 'node:tty'
import { visibleLines } from '../lib/escaped-text.ts'

export interface CliContext {
  env: Readonly<Record<string, string | undefined>>
  stdin: AsyncIterable<Buffer | string>
  stdout: { write(text: string | Buffer): unknown }
  stderr: { write(text: string): unknown }
  /** Standard output if it is a terminal, for commands that draw on it. Nothing is escaped here. */
  terminal?: WriteStream | undefined
  /** Aborted when the output can no longer be written, so that endless commands stop. */
  unread?: AbortSignal
}

export function processContext(): CliContext {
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
    unread: unread.signal,
  }
}

/** Names, values and errors come from other users and from peers, and must not control a terminal. Pipes and files get every byte. */
function asText(stream: WriteStream): CliContext['stdout'] {
  if (!stream.isTTY) return stream
  const decoder = new StringDecoder()
  return { write: text => stream.write(visibleLines(decoder.write(Buffer.from(text)))) }
}

/** Ends a command: prints `message` to stderr, unless it is empty, and exits with `exitCode`. */
export class CliError extends Error {
  override readonly name = 'CliError'
  readonly exitCode: number

  constructor(message: string, exitCode = 1, options?: ErrorOptions) {
    super(message, options)
    this.exitCode = exitCode
  }
}

/** An answer of the agent that a command cannot use. */
export class AnswerError extends CliError {
  readonly status: number

  constructor(message: string, status: number) {
    super(message)
    this.status = status
  }
}

/** The status of the answer that an error was made from; undefined if there was none. */
export function statusOf(error: unknown): number | undefined {
  return error instanceof AnswerError ? error.status : error instanceof Error ? statusOf(error.cause) : undefined
}

/** The environment variable `ISTHMUS_NAME`, or else `CONSUL_NAME`. */
export function fromEnvironment(context: CliContext, name: string): string | undefined {
  return context.env[`ISTHMUS_${name}`] || context.env[`CONSUL_${name}`] || undefined
}

const maxInputBytes = 16 * 1024 * 1024

/** Reads all of standard input. */
export async function readStdin(context: CliContext): Promise<Buffer> {
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of context.stdin) {
    const buffer = Buffer.from(chunk)
    bytes += buffer.length
    if (bytes > maxInputBytes) throw new CliError(`standard input is longer than the maximum of ${maxInputBytes} bytes`)
    chunks.push(buffer)
  }
  return Buffer.concat(chunks)
}
