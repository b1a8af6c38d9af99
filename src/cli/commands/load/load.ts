/** `isthmus load`: sends HTTP/1.1 requests to a service or a URL, reports their latency, and fails if any of them failed. */
import { InvalidArgumentError, type Command } from 'commander'
import { hostOfUrl, hostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseMeshName } from '../../../mesh/plan/mesh-names.ts'
import { agentCommand, checkFormat, collectTexts, durationMs, say, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { connectError } from '../../poll.ts'
import { interruption } from '../../process/interruption.ts'
import type { Target } from './connection.ts'
import { closedLoop, openLoop } from './loops.ts'
import { Recorder, type LoadReport } from './recorder.ts'
import { failureText, progressLine, reportText } from './report-text.ts'
import { openServicePort } from './service-port.ts'

interface Flags {
  url?: string
  as?: string
  rate?: number
  connections?: number
  duration?: number
  timeout?: number
  method?: string
  bodyBytes?: number
  header?: string[]
  json?: boolean
  format: string
}

const limits = { connections: 10_000, rate: 100_000, bodyBytes: 256 * 1024 * 1024, timeMs: 24 * 3_600_000 } as const
const defaultTimeMs = 10_000
const progressMs = 1000
const interruptedCode = 130

export function registerLoad(program: Command, context: CliContext): void {
  const summary = 'Send HTTP requests to a service, and report throughput and latency'
  const command: Command = agentCommand<Flags>(program, 'load', summary, context, call => load(call, command))
    .argument('[target]', 'SERVICE@PEER or a local SERVICE, optionally followed by /PATH; or an http:// URL')
    .option('--url <url>', 'the same as a URL for the target')
    .option('--as <caller>', 'call as this service, through a client-only sidecar unless it has a port here; default: the imported port')
    .option('--rate <number>', 'requests per second, at random intervals; default: each connection sends after its response', rate)
    .option('--connections <number>', 'number of connections; default: 64, or 16 with --rate', count(1, limits.connections))
    .option('--duration <duration>', 'how long to send; default: 10s', time)
    .option('--timeout <duration>', 'time limit of a request; default: 10s', time)
    .option('--method <method>', 'HTTP method; default: GET, or POST with --body-bytes', method)
    .option('--body-bytes <number>', 'size of the request body', count(0, limits.bodyBytes))
    .option('--header <name:value>', 'a request header; repeatable', header)
    .option('--json', 'the same as --format json')
  withFormat(command)
}

function rate(text: string): number {
  const number = Number(text.replace(/\/s$/, ''))
  if (!(number > 0 && number <= limits.rate)) throw new InvalidArgumentError(`write a number above 0, up to ${limits.rate}.`)
  return number
}

function count(least: number, most: number): (text: string) => number {
  return text => {
    const number = Math.ceil(Number(text))
    if (!(number >= least && number <= most)) throw new InvalidArgumentError(`write a number from ${least} to ${most}.`)
    return number
  }
}

function time(text: string): number {
  const ms = durationMs(text)
  if (ms <= 0 || ms > limits.timeMs) throw new InvalidArgumentError('write a duration above 0, up to 24h.')
  return ms
}

function method(text: string): string {
  if (!/^[a-z]+$/i.test(text)) throw new InvalidArgumentError('write an HTTP method, such as PUT.')
  return text.toUpperCase()
}

function header(text: string, before: string[] | undefined): string[] {
  if (!/^[!#$%&'*+.^_`|~0-9A-Za-z-]+:[^\r\n]*$/.test(text)) throw new InvalidArgumentError("write 'name: value'.")
  return collectTexts(text, before)
}

async function load(call: AgentCall<Flags>, command: Command): Promise<void> {
  const { flags, args } = call
  checkFormat(flags.format)
  if ((args[0] === undefined) === (flags.url === undefined))
    throw new UserError('Name one target: isthmus load SERVICE@PEER[/PATH], or: isthmus load http://HOST:PORT/PATH')
  const given = flags.url ?? args[0]!
  const [, service, peer = '', path = ''] = /^([^@/?:\s]+)(?:@([^@/?:.\s]+))?([/?].*)?$/.exec(args[0] ?? '') ?? []
  if (service === undefined) {
    if (flags.as !== undefined) throw new UserError('--as needs SERVICE@PEER as the target, not a URL')
    return loadUrl(parseUrl(given), call)
  }
  const port = await openServicePort((peer === '' && parseMeshName(service)) || { service, peer }, path, call, command)
  await loadUrl(new URL(`http://${hostPort(port.host, port.port)}${path}`), call).finally(() => port.close())
}

function parseUrl(text: string): URL {
  if (/^https:/i.test(text)) throw new UserError(`${text}: the ports of the mesh speak plain HTTP, and add TLS themselves; write http://`)
  if (!/^http:/i.test(text) || !URL.canParse(text))
    throw new UserError(`${text} is not a URL; write SERVICE@PEER, or for example http://127.0.0.1:9191/`)
  return new URL(text)
}

async function loadUrl(url: URL, { flags, context }: AgentCall<Flags>): Promise<void> {
  const target = targetOf(url, flags)
  const refusal = await connectError(target)
  if (refusal !== undefined)
    throw new UserError(
      `Nothing answers at ${hostPort(target.host, target.port)} (${refusal}). Check the port, and that its sidecar runs: isthmus status`,
    )
  const { signal, close } = interruption()
  // A second signal ends the process without waiting for the open requests.
  signal.addEventListener('abort', close)
  const report = await sendLoad(target, flags, signal, context).finally(close)
  say(context, flags.json || flags.format === 'json' ? JSON.stringify(report) : reportText(report))
  if (report.errors > 0) throw new UserError(failureText(report))
  if (signal.aborted) throw new UserError('', interruptedCode)
  if (report.requests === 0) throw new UserError('No request was due in that time. Raise --rate or --duration.')
}

function targetOf(url: URL, flags: Flags): Target {
  const { bodyBytes = 0, header: headers = [], timeout: timeoutMs = defaultTimeMs } = flags
  const verb = flags.method ?? (bodyBytes > 0 ? 'POST' : 'GET')
  const lines = [
    `${verb} ${url.pathname}${url.search} HTTP/1.1`,
    ...(headers.some(each => /^host:/i.test(each)) ? [] : [`host: ${url.host}`]),
    ...headers,
    ...(bodyBytes > 0 ? [`content-length: ${bodyBytes}`] : []),
  ]
  const bytes = Buffer.concat([Buffer.from(`${lines.join('\r\n')}\r\n\r\n`), Buffer.alloc(bodyBytes, 'x')])
  return { host: hostOfUrl(url), port: Number(url.port || 80), method: verb, bytes, timeoutMs }
}

function sendLoad(target: Target, flags: Flags, signal: AbortSignal, { stderr }: CliContext): Promise<LoadReport> {
  const recorder = new Recorder()
  const wish = { durationMs: flags.duration ?? defaultTimeMs, recorder, signal }
  const startMs = performance.now()
  const progress = setInterval(() => stderr.write(`${progressLine(recorder, performance.now() - startMs)}\n`), progressMs)
  const running =
    flags.rate === undefined
      ? closedLoop(target, { ...wish, connections: flags.connections ?? 64 })
      : openLoop(target, { ...wish, connections: flags.connections ?? 16, rate: flags.rate })
  return running.finally(() => clearInterval(progress))
}
