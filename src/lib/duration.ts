/** Converts Go durations ("1h30m", "250ms"), as used by Consul's API and configuration, to and from milliseconds. */

const unitMs: Record<string, number> = { ns: 1e-6, us: 1e-3, µs: 1e-3, μs: 1e-3, ms: 1, s: 1000, m: 60_000, h: 3_600_000 }

/** Go stores durations as nanoseconds in 64 bits. */
const maxMs = 2 ** 63 / 1e6

/** Undefined if the text is not a Go duration. Only "0" needs no unit. */
export function parseDuration(text: string): number | undefined {
  const match = /^([+-]?)(.+)$/.exec(text)
  if (!match) return undefined
  const rest = match[2]!
  if (rest === '0') return 0
  if (text.length > 64 || !/^(?:\d+\.?\d*(?:ns|us|\u00b5s|\u03bcs|ms|s|m|h)|\.\d+(?:ns|us|\u00b5s|\u03bcs|ms|s|m|h))+$/.test(rest))
    return undefined
  let total = 0
  for (const [, amount, unit] of rest.matchAll(/(\d+\.?\d*|\.\d+)(ns|us|\u00b5s|\u03bcs|ms|s|m|h)/g)) {
    total += Number(amount) * unitMs[unit!]!
  }
  if (total >= maxMs) return undefined
  return match[1] === '-' ? -total : total
}

/** The longest delay of a Node timer. With a longer, negative or missing one, it fires at once. */
export const maxTimerMs = 2 ** 31 - 1

/** Rounds and clamps a duration to an integer from 0 to `maxTimerMs`, for Node's timers and sockets. NaN becomes `maxTimerMs`. */
export function timerDelay(ms: number): number {
  return Number.isNaN(ms) ? maxTimerMs : Math.min(maxTimerMs, Math.max(0, Math.ceil(ms)))
}

/** Reads a duration given for a flag: a Go duration, days (`30d`) or a number of seconds. Undefined if it is none of these, or negative. */
export function readDuration(text: string): number | undefined {
  const ms = parseDuration(/^\d+(?:\.\d+)?$/.test(text) ? `${text}s` : text.replace(/^(\d{1,6})d/, (_, days) => `${Number(days) * 24}h`))
  return ms === undefined || ms < 0 ? undefined : ms
}

/** Formats ms as Go prints a duration: 5000 -> "5s", 90000 -> "1m30s", 1.5 -> "1.5ms", 0 -> "0s". */
export function formatDuration(ms: number): string {
  if (ms === 0) return '0s'
  const sign = ms < 0 ? '-' : ''
  const absolute = Math.abs(ms)
  if (absolute < 1e-3) return `${sign}${Math.round(absolute * 1e6)}ns`
  if (absolute < 1) return `${sign}${trim(absolute * 1e3)}µs`
  if (absolute < 1000) return `${sign}${trim(absolute)}ms`
  const hours = Math.floor(absolute / 3_600_000)
  const minutes = Math.floor((absolute % 3_600_000) / 60_000)
  const seconds = trim((absolute % 60_000) / 1000)
  return `${sign}${hours > 0 ? `${hours}h` : ''}${hours > 0 || minutes > 0 ? `${minutes}m` : ''}${seconds}s`
}

function trim(value: number): string {
  return String(Number(value.toFixed(9)))
}

/** The lifetime of a share needs a unit, because `30` could mean seconds or days. */
export const isLifetime = (text: string) => /[smhd]$/.test(text) && readDuration(text) !== undefined
export const lifetimeAdvice = 'write a duration with a unit of s, m, h or d and no space, such as 12h or 30d'

/** Returns a duration that `readDuration` accepts, such as `30d`, in the syntax of the HTTP API. */
export const apiDuration = (text: string) => (parseDuration(text) === undefined ? formatDuration(readDuration(text)!) : text)
