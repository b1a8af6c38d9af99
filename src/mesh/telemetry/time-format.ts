/** Formats the time of `%START_TIME(FORMAT)%` in UTC. It supports the common strftime conversions, and Envoy's for fractions of a second. */

const conversion = /%(?:E[1-9*]S|Ez|[1-9]f|[^])/g

/** The default: RFC 3339 with milliseconds. */
export const defaultTimeFormat = '%FT%T.%3fZ'

/** The returned function remembers its last result, because many requests begin in the same millisecond. */
export function timeFormatter(format: string): (ms: number) => string {
  const expanded = format.replace(conversion, found => (/^%E.S$/.test(found) ? `%S.%${found[2]!.replace('*', '3')}f` : found))
  const pieces = expanded.split(new RegExp(`(${conversion.source})`))
  let second = NaN
  /** The formatted text for the current second. A number stands for a fraction of a second with that many digits. */
  let parts: (string | number)[] = []
  let lastMs = NaN
  let last = ''
  return given => {
    const ms = Math.floor(given)
    if (ms === lastMs) return last
    if (Math.floor(ms / 1000) !== second) {
      second = Math.floor(ms / 1000)
      parts = partsAt(second, pieces)
    }
    const fraction = `${1000 + ms - second * 1000}000000`
    lastMs = ms
    last = ''
    for (const part of parts) last += typeof part === 'string' ? part : fraction.slice(1, 1 + part)
    return last
  }
}

function partsAt(second: number, pieces: readonly string[]): (string | number)[] {
  const date = new Date(second * 1000)
  const [Y, m, d, H, M, S] = date.toISOString().split(/\D/)
  const [a, , b] = date.toUTCString().split(/,? /)
  const joined = { F: `${Y}-${m}-${d}`, T: `${H}:${M}:${S}`, y: Y!.slice(2), s: String(second) }
  const values: Record<string, string | undefined> = { Y, m, d, H, M, S, a, b, ...joined, z: '+0000', Ez: '+00:00', Z: 'UTC', '%': '%' }
  const parts: (string | number)[] = []
  let text = ''
  for (const piece of pieces) {
    if (/^%\d?f$/.test(piece)) {
      parts.push(text, Number(piece[1]) || 9)
      text = ''
    } else text += (piece.startsWith('%') ? values[piece.slice(1)] : undefined) ?? piece
  }
  return [...parts, text]
}
