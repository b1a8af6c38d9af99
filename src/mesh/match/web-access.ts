/**
 * Decides whether a request to an imported port comes from a foreign web page. The port calls the partner in this cluster's name, and any
 * page in a browser on the host can reach it: across origins, or under the page's own host name (DNS rebinding).
 */
import { hostKey } from '../names/imported-hosts.ts'
import { isHostHeader } from './host-rewrite.ts'

export interface WebAccess {
  /** The origins of `--allow-origin`; `*` admits all. */
  origins: readonly string[]
  /** The host names that the service is imported under. */
  hosts: readonly string[]
}

interface Request {
  readonly method: string
  readonly authority?: string | undefined
  get(name: string): string | undefined
}

/** A port accepts requests under these names from anyone. Browsers resolve `*.localhost` themselves. */
const loopbackHost = /^(?:(?:[\w-]+\.)*localhost\.?|127(?:\.\d{1,3}){3}|\[::1\])(?::\d+)?$/i

/** Returns the origin that the operator would have to allow, which is empty if the page hides it. Undefined if the request may pass. */
export function foreignOrigin(request: Request, access: WebAccess): string | undefined {
  if (access.origins.includes('*')) return undefined
  const host = request.authority ?? request.get('host') ?? ''
  if (!loopbackHost.test(host) && isFromBrowser(request) && !isAllowedHost(host, access)) return webOrigin(`http://${host}`)
  const site = request.get('sec-fetch-site')
  if (site === 'same-origin' || site === 'none') return undefined
  const sent = request.get('origin')
  if (sent === undefined && (site === undefined || isFollowedLink(request))) return undefined
  if (site === 'same-site' && loopbackHost.test(host)) return undefined
  const origin = webOrigin(sent ?? request.get('referer') ?? '')
  return origin !== '' && (access.origins.includes(origin) || isOwnHost(new URL(origin).hostname, access)) ? undefined : origin
}

/** Returns the origin of a URL as browsers send it, or the empty string if it has none. */
export function webOrigin(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined
  return url && isHostHeader(url.host) ? `${url.protocol}//${url.host}` : ''
}

function isOwnHost(name: string, { hosts }: WebAccess): boolean {
  return loopbackHost.test(name) || hosts.includes(hostKey(name))
}

function isAllowedHost(host: string, access: WebAccess): boolean {
  const name = host.replace(/:\d*$/, '').toLowerCase()
  return isOwnHost(name, access) || access.origins.some(each => URL.canParse(each) && new URL(each).hostname === name)
}

/**
 * Browsers send no `Sec-Fetch-Site` to an insecure origin. A script can hide its Referer, and in some browsers replace the User-Agent, but
 * it cannot remove Accept-Language or add a `Sec-` header.
 */
function isFromBrowser(request: Request): boolean {
  if (request.get('sec-fetch-site') !== undefined || request.get('origin') !== undefined) return true
  // Node's fetch sends this header alone.
  if (request.get('sec-fetch-mode') !== undefined) return false
  if (request.get('accept-language') !== undefined && request.get('accept-encoding') !== undefined) return true
  const agent = request.get('user-agent') ?? ''
  return agent.startsWith('Mozilla/') && !agent.includes('PowerShell/')
}

function isFollowedLink(request: Request): boolean {
  return (
    request.method === 'GET' &&
    request.get('sec-fetch-mode') === 'navigate' &&
    ['document', 'empty', undefined].includes(request.get('sec-fetch-dest'))
  )
}
