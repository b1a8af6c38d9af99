/**
 * Logs with pino, one JSON object a line on stderr. Messages are constant and in lower case; facts are fields. The secret fields listed
 * here are always redacted.
 */
import { pino, type DestinationStream, type Logger } from 'pino'
import { visible, visibleLines } from './text/escaped-text.ts'
import { LogOutput } from './output/log-output.ts'

export type { Logger }

/** Maps Consul's level names (case-insensitive) to pino's. */
const levels: Record<string, string> = {
  trace: 'trace',
  debug: 'debug',
  info: 'info',
  warn: 'warn',
  warning: 'warn',
  err: 'error',
  error: 'error',
  off: 'silent',
}

/** pino's name of a Consul level; undefined if it does not exist. */
export function logLevel(name: string): string | undefined {
  return levels[name.toLowerCase()]
}

const secretFields = [
  'token',
  'secret',
  'privateKey',
  'privateKeyPem',
  'peeringToken',
  'establishmentSecret',
  'streamSecret',
  'authorization',
  'x-consul-token',
]
/** The secret fields are redacted at the top level and two levels below, which is as deep as logged data goes. */
const secretPaths = secretFields.flatMap(field => [`["${field}"]`, `*["${field}"]`, `*.*["${field}"]`])

export interface LogOptions {
  /** A level in Consul's spelling. Default: "info". */
  level?: string
  /** Default: stderr. */
  stream?: DestinationStream
}

const recentLimits = { lines: 200, length: 2048 }
/** Child loggers inherit this property. */
const recentKey = Symbol('recent warnings')

/** Returns the last warnings and errors of a logger from `createLogger` and of its children, for `isthmus debug`. */
export function recentWarnings(logger: Logger): string[] {
  return (logger as { [recentKey]?: string[] })[recentKey] ?? []
}

export function createLogger(options: LogOptions = {}): Logger {
  const recent: string[] = []
  const streamWrite = (line: string) => {
    const isKept = /^\{"level":"(?:warn|error|fatal)"/.test(line) && line.length <= recentLimits.length
    if (isKept && recent.push(line) > recentLimits.lines) recent.shift()
    // JSON does not escape C1 control characters or bidirectional marks, so they are escaped here.
    return visibleLines(line)
  }
  const logger = pino(
    {
      level: logLevel(options.level ?? 'info') ?? 'info',
      base: undefined,
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: { level: label => ({ level: label }) },
      redact: { paths: secretPaths, censor: '[secret]' },
      hooks: { streamWrite },
    },
    options.stream ?? new LogOutput(2),
  )
  if (options.stream instanceof LogTap) options.stream.follow(logger)
  return Object.assign(logger, { [recentKey]: recent })
}

/** A logger that writes nothing, for embedding and tests. */
export function silentLogger(): Logger {
  return pino({ level: 'silent' })
}

/** A parsed log line. */
export interface LogLine {
  /** pino's name of the level. */
  level: string
  time: string
  msg: string
  fields: Record<string, unknown>
}

/**
 * A stream for `createLogger` that also passes each line to listeners. If a listener wants a lower level than the log, the logger's level
 * is lowered, and the additional lines are not written to the log.
 */
export class LogTap implements DestinationStream {
  readonly #beneath: DestinationStream
  /** The listeners, each with the lowest level that it wants. */
  readonly #listeners = new Map<(line: string) => void, string>()
  #logger: Logger | undefined
  /** The configured pino level of the log. The logger's own level may be lower while there are listeners. */
  #level = 'trace'

  constructor(beneath: DestinationStream = new LogOutput(2)) {
    this.#beneath = beneath
  }

  write(line: string): void {
    const isLowered = this.#logger !== undefined && this.#logger.level !== this.#level
    if (!isLowered || isAtLeast(/^\{"level":"([a-z]+)"/.exec(line)?.[1] ?? 'fatal', this.#level)) this.#beneath.write(line)
    for (const listener of this.#listeners.keys()) listener(line)
  }

  get recent(): string[] {
    return this.#logger ? recentWarnings(this.#logger) : []
  }

  /** Sets the logger that writes to this stream. */
  follow(logger: Logger): void {
    this.#logger = logger
    this.#level = logger.level
  }

  /** Sets the pino level of the log. Use this instead of `logger.level`, which may be lowered for a listener. */
  setLevel(level: string): void {
    this.#level = level
    this.#adjust()
  }

  /** Adds a listener. `least` is the lowest pino level that it wants; it may also get lines below that. */
  listen(listener: (line: string) => void, least = 'fatal'): { close(): void } {
    this.#listeners.set(listener, least)
    this.#adjust()
    return {
      close: () => {
        this.#listeners.delete(listener)
        this.#adjust()
      },
    }
  }

  #adjust(): void {
    const logger = this.#logger
    if (!logger) return
    const wanted = [this.#level, ...this.#listeners.values()].sort((a, b) => rank(a) - rank(b))[0]!
    if (logger.level !== wanted) logger.level = wanted
  }
}

/** Formats a line as text, as Consul does. */
export function logText({ level, time, msg, fields }: LogLine): string {
  const name = `[${level.toUpperCase()}]`.padEnd(7)
  const facts = Object.entries(fields).map(([key, value]) => ` ${key}=${typeof value === 'string' ? value : JSON.stringify(value)}`)
  return `${time} ${name} agent: ${visible(msg)}${facts.length > 0 ? ':' : ''}${visible(facts.join(''))}\n`
}

/** Undefined if the text is not a log line of this program. */
export function parseLogLine(line: string): LogLine | undefined {
  try {
    const {
      level = '',
      time = '',
      msg = '',
      ...fields
    } = JSON.parse(line) as Record<string, unknown> & Partial<Record<'level' | 'time' | 'msg', string>>
    return { level, time, msg, fields }
  } catch {
    return undefined
  }
}

const severities = ['trace', 'debug', 'info', 'warn', 'error', 'fatal', 'silent']
const rank = (level: string): number => severities.indexOf(level)

/** True if `level` is at least as severe as `least`; both are pino's names. */
export function isAtLeast(level: string, least: string): boolean {
  return least !== 'silent' && rank(level) >= rank(least)
}
