/**
 * The list of admitted web pages that ports and imports store. It has the origins of `--allow-origin` as browsers send them, and an element
 * such as `form-post:/callback` for each path of `--allow-form-post`. In one list, both are withdrawn and reported together.
 */
import { MeshError } from '../../lib/errors.ts'
import { formPostPrefix, webOrigin } from './web-access.ts'

const isFormPostElement = (text: string) => text.startsWith(formPostPrefix)
const pathOf = (element: string) => element.slice(formPostPrefix.length)

/** Accepts one exact path as browsers send it. Commas separate the values of a flag, and `*` would look like a pattern. */
export function isFormPostPath(path: string): boolean {
  return /^\/[\w.~!$&'()+;=:@%/-]{0,255}$/.test(path)
}

/** Returns the element of the list for a path of `--allow-form-post`. */
export function formPostAt(path: string): string {
  if (isFormPostPath(path)) return formPostPrefix + path
  throw new MeshError('bad-request', 'A form post is admitted at one exact path, such as /saml/acs, without a host, a query or a pattern.')
}

/** Returns the stored form of an origin, or the empty string if `text` is none. */
export function storedOrigin(text: string): string {
  if (text === '*' || (isFormPostElement(text) && isFormPostPath(pathOf(text)))) return text
  return /^[^/@]+\/\/[^/@?#]+\/?$/.test(text) ? webOrigin(text) : ''
}

export function validOrigin(text: string): string {
  const origin = storedOrigin(text)
  if (!origin)
    throw new MeshError('bad-request', "An origin is a scheme and a host, such as https://app.example, or '*' for all web pages.")
  return origin
}

/** The subject of a sentence about what these origins may call. */
export function pagesText(origins: readonly string[]): string {
  if (origins.includes('*')) return 'web pages of all sites'
  const [sites, paths] = [origins.filter(each => !isFormPostElement(each)), origins.filter(isFormPostElement).map(pathOf)]
  const parts = [
    sites.length > 0 && `web pages of ${sites.join(', ')}`,
    paths.length > 0 && `form posts of all sites to ${paths.join(', ')}`,
  ]
  return parts.filter(Boolean).join(' and ')
}
