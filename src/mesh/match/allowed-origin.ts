/** The origins of `--allow-origin`, which ports and imports store as browsers send them. */
import { MeshError } from '../../lib/errors.ts'
import { webOrigin } from './web-access.ts'

/** Returns the stored form of an origin, or the empty string if `text` is none. */
export function storedOrigin(text: string): string {
  if (text === '*') return text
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
  return `web pages of ${origins.includes('*') ? 'all sites' : origins.join(', ')}`
}
