/** Builds paths of the agent's API. A name from the user is always a single path segment, whatever characters it has. */
import { UserError } from '../lib/user-error.ts'
import type { ClientPattern } from '../wire/api/api.ts'
import { type PathValues, type FilledPath, fillPath } from '../wire/api/path.ts'

/** Fills a route's pattern, and escapes each name as one path segment: `apiPath('/v1/peering/*', name)`. */
export function apiPath<Pattern extends ClientPattern>(pattern: Pattern, ...names: PathValues<Pattern>): FilledPath<Pattern> {
  return fillPath(pattern, ...(names.map(segment) as PathValues<Pattern>))
}

function segment(name: string): string {
  if (name === '') throw new UserError('a name is empty; give a name')
  return escaped(name)
}

/** Escapes all characters with a meaning in paths. `..` is escaped too, because agents normalize paths before decoding them. */
export function escaped(name: string): string {
  checkText(name, 'a name')
  return /^\.\.?$/.test(name) ? name.replaceAll('.', '%2E') : encodeURIComponent(name)
}

/** Refuses an argument that was not valid UTF-8, because Node has replaced its invalid bytes. */
export function checkText(text: string, what: string): void {
  if (text.includes('\uFFFD') || Buffer.from(text).toString() !== text)
    throw new UserError(`${what} has bytes that are not UTF-8: ${JSON.stringify(text)}`)
}
