/** Declares and parses the flags of `isthmus load`. The short ones are those of oha, plus those of curl that do not clash with them. */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { collectTexts, durationMs, withFormat } from '../../../command.ts'
import { pacings, type Pacing } from './arrivals.ts'

export interface Flags {
  url?: string
  as?: string
  rate?: number
  pacing?: Pacing
  connections?: number
  streams?: number
  duration?: number
  requests?: number
  warmUp?: number
  timeout?: number
  method?: string
  body?: string
  bodyFile?: string
  bodyBytes?: number
  header?: string[]
  contentType?: string
  user?: string
  http1?: boolean
  http2?: boolean
  grpc?: boolean
  silent?: boolean
  json?: boolean
  format: string
}

export const limits = {
  connections: 10_000,
  streams: 1000,
  inFlight: 100_000,
  rate: 100_000,
  requests: 1_000_000_000,
  bodyBytes: 256 * 1024 * 1024,
  timeMs: 24 * 3_600_000,
} as const

/** Further spellings from curl and oha, which the help does not list as flags of their own. */
const aliases: [flags: string, name: keyof Flags, parse: (text: string, before: unknown) => unknown][] = [
  ['-X, --request <method>', 'method', method],
  ['--data <text>', 'body', onlyBody],
  ['--data-binary <text>', 'body', onlyBody],
  ['-a, --basic-auth <name:password>', 'user', credentials],
]

export function withLoadFlags(command: Command): void {
  const exclusive = (flags: string, description: string, ...others: string[]) => new Option(flags, description).conflicts(others)
  command
    .option('--url <url>', 'the same as a URL for the target')
    .option('--as <caller>', 'call as this service, through a client-only sidecar unless it has a port here; default: the imported port')
    .option('-q, --rate <number>', 'requests per second; default: each connection sends after its response', rate)
    .addOption(new Option('--pacing <pacing>', 'intervals for --rate; default: poisson, which is random').choices(pacings))
    .option('-c, --connections <number>', 'default: 64; with --rate, as needed up to 1000, or 10 for HTTP/2', count(1, limits.connections))
    .option(
      '-p, --streams <number>',
      'in-flight requests on each HTTP/2 connection; default: 1, or 100 with --rate',
      count(1, limits.streams),
    )
    .option('-z, --duration <duration>', 'how long to send; default: 10s, or until --requests are sent', time)
    .option('-n, --requests <number>', 'how many requests to send', count(1, limits.requests))
    .option('--warm-up <duration>', 'first send for this long without measuring', timeOrZero)
    .option('-t, --timeout <duration>', 'time limit of a request; default: 10s', time)
    .option('-m, --method <method>', 'HTTP method, also as -X; default: GET, or POST with a body', method)
    .addOption(
      exclusive('-d, --body <text>', 'the request body, @file, or - for standard input', 'bodyFile', 'bodyBytes').argParser(onlyBody),
    )
    .addOption(exclusive('-D, --body-file <file>', 'the same as --body @file', 'bodyBytes'))
    .option('--body-bytes <number>', 'size of a generated request body', count(0, limits.bodyBytes))
    .option('-H, --header <name:value>', 'a request header; repeatable', header)
    .option('-T, --content-type <type>', 'the content-type header', headerValue)
    .option('-u, --user <name:password>', 'credentials for basic authentication, also as -a', credentials)
    .addOption(exclusive('--http1', "use HTTP/1.1; default: the service's protocol, or HTTP/1.1 for other URLs", 'http2', 'grpc'))
    .option('--http2', 'use HTTP/2')
    .addOption(exclusive('--grpc', 'make unary gRPC calls; the path is the method, and the body a binary protobuf message', 'method'))
    .addOption(exclusive('-I, --head', 'the same as --method HEAD', 'grpc').implies({ method: 'HEAD' }))
    .option('-s, --silent', 'show no progress')
    .option('--json', 'the same as --format json')
  for (const [flags, name, parse] of aliases)
    command.addOption(
      new Option(flags)
        .hideHelp()
        .argParser(text => void command.setOptionValueWithSource(name, parse(text, command.getOptionValue(name)), 'cli')),
    )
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

function timeOrZero(text: string): number {
  return durationMs(text) === 0 ? 0 : time(text)
}

/** curl joins several bodies with `&`, so keeping only the last one would send another request than its user expects. */
function onlyBody(text: string, before: unknown): string {
  if (before !== undefined) throw new InvalidArgumentError("give the body once, such as -d 'a=1&b=2'.")
  return text
}

function method(text: string): string {
  if (!/^[a-z]+$/i.test(text)) throw new InvalidArgumentError('write an HTTP method, such as PUT.')
  return text.toUpperCase()
}

function header(text: string, before: string[] | undefined): string[] {
  if (!/^[!#$%&'*+.^_`|~0-9A-Za-z-]+:[^\r\n]*$/.test(text)) throw new InvalidArgumentError("write 'name: value'.")
  return collectTexts(text, before)
}

function credentials(text: string): string {
  if (!text.includes(':')) throw new InvalidArgumentError('write name:password.')
  return text
}

function headerValue(text: string): string {
  if (/[\r\n]/.test(text)) throw new InvalidArgumentError('write one line.')
  return text
}
