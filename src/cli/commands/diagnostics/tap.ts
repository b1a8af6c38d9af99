/**
 * `isthmus tap`: prints each request of a service when it completes, with its authorization decision and its target. Requests go to
 * standard output, and everything else to standard error.
 */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { timerDelay } from '../../../lib/duration.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { LineReader } from '../../../lib/text/line-reader.ts'
import { decode } from '../../../lib/shape.ts'
import { UserError } from '../../../lib/user-error.ts'
import { TapLine, type TapEvent } from '../../../mesh/telemetry/tap.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { agentCommand, checkFormat, durationMs, say, wholeNumber, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { interruption } from '../../process/interruption.ts'

interface Flags {
  path?: string
  failed?: boolean
  count?: number
  duration?: number
  format: string
}

const maxLineLength = 65_536
/** The tap fails after this long without data. A working server sends a line at least every 2 s. */
const silentMs = 20_000

export function registerTap(program: Command, context: CliContext): void {
  withFormat(agentCommand<Flags>(program, 'tap', 'Stream the live requests of a service', context, tap))
    .argument(
      '<source>',
      "SERVICE, SERVICE@PEER, PARTITION/default/SERVICE or '*'; alone, a service or gateway whose requests in both directions are shown",
    )
    .argument('[destination]', "SERVICE, SERVICE@PEER, PARTITION/default/SERVICE or '*'")
    .option('--path <prefix>', 'only requests with this path prefix')
    .option('--failed', 'only requests that were denied or failed')
    .option('--count <n>', 'exit after this many requests', wholeNumber)
    .option('--duration <duration>', 'exit after this time', durationMs)
}

async function tap({ client, flags, args: [source, destination], context }: AgentCall<Flags>): Promise<void> {
  const isJson = checkFormat(flags.format) === 'json'
  const interrupted = interruption()
  const done = new AbortController()
  const signal = AbortSignal.any([done.signal, interrupted.signal, ...(context.unread ? [context.unread] : [])])
  const silent = new UserError(`The tap has ended: no data from the server for ${silentMs / 1000}s. Run the command again`)
  const silence = setTimeout(() => done.abort(silent), silentMs)
  const limit = flags.duration ? setTimeout(() => done.abort(), timerDelay(flags.duration)) : undefined
  const notes = new Notes(context)
  let left = flags.count || Infinity
  const lines = new LineReader(maxLineLength, text => {
    silence.refresh()
    const line = decode(TapLine, client.parse(Buffer.from(text)))
    if (!line.ok || signal.aborted) return
    if (line.value.request === undefined) return notes.take(line.value)
    say(context, visible(isJson ? text : requestText(line.value.request)))
    if (--left === 0) done.abort()
  })
  const query = { source, destination, 'path-prefix': flags.path, failed: flags.failed ? '' : undefined }
  try {
    await doing(
      'starting the tap',
      client.stream('GET', '/v1/isthmus/tap', { query, signal }, chunk => lines.push(chunk)),
    )
  } catch (error) {
    if (!notes.isOpen) throw error
  } finally {
    interrupted.close()
    for (const timer of [silence, limit]) clearTimeout(timer)
    notes.tellSkipped()
  }
  if (signal.reason === silent) throw silent
  if (!signal.aborted)
    throw new UserError(
      'The tap has ended: the agent stopped, another server leads now, or the token lost its permission. Run the command again',
    )
}

/** Prints notes about what the output leaves out: proxies that do not report, and skipped requests. */
class Notes {
  readonly #context: CliContext
  readonly #attached = new Set<string>()
  #registered = 0
  #beats = 0
  #skipped = 0

  constructor(context: CliContext) {
    this.#context = context
  }

  get isOpen(): boolean {
    return this.#registered > 0
  }

  take({ kind, node, proxy, count = 0 }: TapLine): void {
    const name = `${proxy} on ${node}`
    if (kind === 'open') this.#registered = count
    else if (kind === 'skipped') this.#skipped += count
    else if (kind === 'attached' && !this.#attached.has(name)) {
      this.#attached.add(name)
      this.#tell(`tapping ${name}`)
    } else if (kind === 'alive') {
      this.tellSkipped()
      const missing = this.#registered - this.#attached.size
      if (++this.#beats === 3 && missing > 0)
        this.#tell(
          `${missing} of ${this.#registered} proxies do not report: they are not running, or they or their agents run a release without tap`,
        )
    }
  }

  tellSkipped(): void {
    if (this.#skipped > 0) this.#tell(`skipped ${this.#skipped} requests; select fewer with --path or --failed`)
    this.#skipped = 0
  }

  #tell(text: string): void {
    this.#context.stderr.write(`==> ${visible(text)}\n`)
  }
}

/** Formats a request as one line. The path comes last, so that right-to-left characters in it cannot visually reorder the status. */
function requestText(request: TapEvent): string {
  const { time, caller, destination, method, path, status, grpcStatus, decision, intention, reason, detail, target, endpoint } = request
  const words = (...all: string[]) => all.filter(each => each !== '').join(' ')
  return [
    time.slice(11),
    `${caller || '?'} -> ${destination || '?'}`,
    grpcStatus === undefined ? String(status || (method === '' ? 'tcp' : '---')) : `grpc ${grpcStatus}`,
    shortTime(request.milliseconds).padStart(5),
    words(reason || decision, intention && `(${intention})`, detail && `(${detail})`, request.retried ? 'retried' : ''),
    (target || endpoint) && words('to', target, endpoint),
    method === '' ? `${request.requestBytes} bytes sent, ${request.responseBytes} received` : `${method} ${path}`,
  ]
    .filter(each => each !== '')
    .join('  ')
}
