/** Parses a rate in the syntax of `share --rate` and of the Share resource. */

/** Returns undefined unless the text is like `100/s`, `600/m` or `1000/h`. The default burst is the count. */
export function readRate(text: string): { requestsPerSecond: number; requestsMaxBurst: number } | undefined {
  const [, count, unit = 's'] = /^(\d{1,9})(?:\/(s|m|min|h))?$/.exec(text) ?? []
  const seconds = { s: 1, h: 3600 }[unit] ?? 60
  return count === undefined ? undefined : { requestsPerSecond: Number(count) / seconds, requestsMaxBurst: seconds > 1 ? Number(count) : 0 }
}
