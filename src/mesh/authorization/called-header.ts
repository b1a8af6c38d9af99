/**
 * The header by which a mesh gateway that terminates TLS tells a route's target which name a partner has called (called-name.ts). Its value
 * is `NAME DUTY TARGET`, where TARGET has the path and the query before any rewrite. The header can only add restrictions, so a forged one
 * gains nothing.
 */
import { nameKey } from '../names/service-name.ts'

export const calledHeader = 'x-isthmus-called'

/**
 * The part of the name's terms that the gateway leaves to the target. Each includes the quota.
 * - `quota`: the gateway has authorized the request.
 * - `rules`: the target must authorize the request.
 * - `jwt`: like `rules`, and a JWT may be required, so a target that lacks the intentions must refuse the request.
 */
export type Duty = 'quota' | 'rules' | 'jwt'

export interface CalledAs {
  /** The lower-case name. */
  name: string
  duty: Duty
  /** Undefined if no route can have rewritten the request. */
  target?: string
}

/** Returns the start of every value for this name. */
export function calledPrefix(name: string): string {
  return `${encodeURIComponent(nameKey(name))} `
}

export function parseCalledHeader(value: string | undefined): CalledAs | undefined {
  const [, name, duty, target] = (value && /^(\S+) (quota|rules|jwt) (.*)$/s.exec(value)) || []
  try {
    return name === undefined ? undefined : { name: decodeURIComponent(name), duty: duty as Duty, target: target! }
  } catch {
    return undefined
  }
}
