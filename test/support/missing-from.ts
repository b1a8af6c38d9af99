// Compares a response of the API with an earlier recording: everything in the recording must still be there; additions are allowed.

/** Members that change without a request: times, indexes and states. */
const passing = new Set(['Index', 'CreateIndex', 'ModifyIndex', 'LockIndex', 'State', 'Status', 'Output', 'StreamStatus', 'Freshness'])

/** What `now` lacks of `before`, as paths with both values; empty if nothing is missing. */
export function missingFrom(now: unknown, before: unknown, path = ''): string[] {
  if (Array.isArray(before)) return Array.isArray(now) ? missingElements(now, before, path) : [differs(path, before, now)]
  if (typeof before === 'object' && before !== null) {
    if (typeof now !== 'object' || now === null || Array.isArray(now)) return [differs(path, before, now)]
    const members = now as Record<string, unknown>
    return Object.entries(before).flatMap(([name, value]) =>
      passing.has(name) ? [] : missingFrom(members[name], value, `${path}/${name}`),
    )
  }
  return Object.is(now, before) ? [] : [differs(path, before, now)]
}

/** Each element of `before` needs its own match in `now`. Differences are reported for the most similar element. */
function missingElements(now: readonly unknown[], before: readonly unknown[], path: string): string[] {
  const left = [...now]
  return before.flatMap((element, i) => {
    const candidates = left.map((each, at) => ({ at, missing: missingFrom(each, element, `${path}/${i}`) }))
    const nearest = candidates.toSorted((a, b) => a.missing.length - b.missing.length)[0]
    if (nearest === undefined) return [differs(`${path}/${i}`, element, undefined)]
    if (nearest.missing.length === 0) left.splice(nearest.at, 1)
    return nearest.missing
  })
}

function differs(path: string, before: unknown, now: unknown): string {
  return `${path}: was ${JSON.stringify(before)}, is ${JSON.stringify(now)}`
}
