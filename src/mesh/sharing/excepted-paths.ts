/** The paths of `share --except`. They are stored as denying permissions before the others, so every proxy enforces them as it is. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Permission } from '../config/intention-entry.ts'

const allowsAll: Permission[] = [{ action: 'allow', http: { pathPrefix: '/' } }]

/** Returns the paths as they are stored. `/admin/` also excepts `/admin`, and a request can have a space only as `%20`. */
export function exceptedPaths(given: readonly string[]): string[] {
  return [...new Set(given.map(path => path.replace(/(?<!\/)\/+$/, '').replaceAll(' ', '%20')))]
}

function denialsOf(path: string): Permission[] {
  return [{ pathExact: path }, { pathPrefix: `${path}/` }].map(http => ({ action: 'deny', http }))
}

/** `others` is undefined for a share that allows all other requests. */
export function withExceptions(except: readonly string[], others: Permission[] | undefined): Permission[] | undefined {
  return except.length === 0 ? others : [...exceptedPaths(except).flatMap(denialsOf), ...(others ?? allowsAll)]
}

/** The inverse of `withExceptions`. */
export function splitExceptions(permissions: readonly Permission[] = []): { except: string[]; others: Permission[] | undefined } {
  const except: string[] = []
  for (let at = 0; at + 2 < permissions.length; at += 2) {
    const path = permissions[at]!.http?.pathExact
    if (!path || exceptedPaths([path])[0] !== path || !isSameJson(permissions.slice(at, at + 2), denialsOf(path))) break
    except.push(path)
  }
  const others = permissions.slice(2 * except.length)
  return { except, others: others.length === 0 || (except.length > 0 && isSameJson(others, allowsAll)) ? undefined : others }
}
