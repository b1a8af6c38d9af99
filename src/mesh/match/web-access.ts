/**
 * Decides whether a request to an imported port or name comes from a foreign web page. The request calls the partner in this cluster's
 * name, and any page in a browser on the host can send it: across origins, or under the page's own host name (DNS rebinding). The pages of
 * other partners are foreign, although their ports are on loopback.
 */
import { hostKey } from '../names/imported-hosts.ts'
import { type PartnerSites, siteLabel } from '../names/partner-sites.ts'
import { isBareLoopback, isHostHeader, loopbackHost } from './host-rewrite.ts'

export interface WebAccess {
  /** The origins of `--allow-origin`, where `*` admits all, and the paths of `--allow-form-post` after `formPostPrefix`. */
  origins: readonly string[]
  /** The host names that the service is imported under. */
  hosts: readonly string[]
}

/** The partner that a request calls, among those of the host. A program's request to `localhost` does not call `sites`. */
export interface CalledPartner {
  peer: string
  sites: () => PartnerSites
}

interface Request {
  readonly method: string
  readonly path: string
  readonly authority?: string | undefined
  /** True if an HTTP/1.1 request spells its header `host`, which no browser does. */
  readonly hasLowerCaseHost?: boolean
  get(name: string): string | undefined
}

export const formPostPrefix = 'form-post:'

export function hostOfRequest(request: Request): string {
  return request.authority ?? request.get('host') ?? ''
}

/** True if the host is of another partner's site. Cookies ignore ports, so a request with this Host carries that partner's cookies. */
export function isOthersSite(host: string, { peer, sites }: CalledPartner): boolean {
  const label = siteLabel(host)
  if (label !== undefined) return label !== peer && sites().peers.has(label)
  if (loopbackHost.test(host)) return false
  // The operator may have pointed an imported name at loopback. A Host with another port comes from a reverse proxy.
  const [name = '', port = '80'] = host.split(':')
  return (sites().peerOfName(name) ?? peer) !== peer && sites().ports.get(Number(port))?.includes(peer) === true
}

/** True if a browser may have added the cookies of local apps, which it sends to all ports of their host. */
export function hasLocalCookies(request: Request): boolean {
  return request.get('cookie') !== undefined && isBareLoopback(hostOfRequest(request)) && isFromBrowser(request)
}

/** Returns the origin that the operator would have to allow, which is empty if the page hides it. Undefined if the request may pass. */
export function foreignOrigin(request: Request, access: WebAccess, called: CalledPartner): string | undefined {
  if (access.origins.includes('*')) return undefined
  const host = hostOfRequest(request)
  const isLoopback = loopbackHost.test(host)
  if (!isLoopback && request.get('origin') === undefined && !isFromBrowser(request)) return undefined
  if (!isLoopback && !isAllowedHost(host, access, called)) return webOrigin(`http://${host}`)
  const [site, sent, referer] = [request.get('sec-fetch-site'), request.get('origin'), request.get('referer')]
  if (site === 'same-origin') return undefined
  if (site === undefined && sent === undefined && isLoopback) {
    // A reverse proxy may be forwarding the requests of its own site, so only a partner's page is refused.
    if (referer === undefined || !isOthersPage(webOrigin(referer), called) || isFollowedLink(request)) return undefined
  } else if (!isPrefetch(request)) {
    if (site === 'none') return undefined
    // Without Fetch Metadata, a page that hides its address looks like one of the called site.
    if (sent === undefined && (isFollowedLink(request) || (site === undefined && referer === undefined))) return undefined
  }
  if (isFormPost(request) && access.origins.includes(formPostPrefix + request.path)) return undefined
  const origin = webOrigin(sent ?? referer ?? '')
  if (origin === '') return site === 'same-site' && isLoopback && isOwnSite(host, called) ? undefined : ''
  if (access.origins.includes(origin)) return undefined
  return isOwnHost(new URL(origin).hostname, access, called) && !isOthersPage(origin, called) ? undefined : origin
}

/** Returns the origin of a URL as browsers send it, or the empty string if it has none. */
export function webOrigin(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined
  return url && isHostHeader(url.host) ? `${url.protocol}//${url.host}` : ''
}

function isOwnHost(name: string, { hosts }: WebAccess, { peer }: CalledPartner): boolean {
  return loopbackHost.test(name) || hosts.includes(hostKey(name)) || hostKey(name).endsWith(`.virtual.${peer}.consul`)
}

function isAllowedHost(host: string, access: WebAccess, called: CalledPartner): boolean {
  const name = host.replace(/:\d*$/, '').toLowerCase()
  return isOwnHost(name, access, called) || access.origins.some(each => URL.canParse(each) && new URL(each).hostname === name)
}

/** True if another partner serves the origin. Any name may lead to loopback, so the port alone counts too. */
function isOthersPage(origin: string, called: CalledPartner): boolean {
  if (origin === '') return false
  const { hostname, port, protocol } = new URL(origin)
  const owners = called.sites().ports.get(Number(port || (protocol === 'https:' ? 443 : 80))) ?? []
  const isOthersPort = (port !== '' || loopbackHost.test(hostname)) && owners.some(peer => peer !== called.peer)
  return isOthersPort || isOthersSite(hostname, called) || (called.sites().peerOfName(hostname) ?? called.peer) !== called.peer
}

/** True if no other partner serves pages on the site of this loopback host. A site includes all ports. */
function isOwnSite(host: string, { peer, sites }: CalledPartner): boolean {
  const { peers, ports } = sites()
  return (peers.has(peer) && siteLabel(host) === peer) || [...ports.values()].every(owners => owners.every(each => each === peer))
}

/**
 * Browsers send no `Sec-Fetch-Site` to an insecure origin. A script can hide its Referer, and in some browsers replace the User-Agent, but
 * it cannot remove Accept-Language or add a `Sec-` header.
 */
function isFromBrowser(request: Request): boolean {
  if (request.get('sec-fetch-site') !== undefined) return true
  // Node's fetch sends Sec-Fetch-Mode alone, or since Node 26, no Fetch Metadata to an insecure origin.
  if (request.get('sec-fetch-mode') !== undefined || (request.hasLowerCaseHost && request.get('accept-language') === '*')) return false
  if (request.get('accept-language') !== undefined && request.get('accept-encoding') !== undefined) return true
  const agent = request.get('user-agent') ?? ''
  return agent.startsWith('Mozilla/') && !agent.includes('PowerShell/')
}

/**
 * True if a page has submitted a form that replaces the whole window, as the last step of a SAML or OIDC login does. The page cannot read
 * the response. Without Fetch Metadata, a frame looks the same.
 */
export function isFormPost(request: Request): boolean {
  if (request.method !== 'POST' || !/^application\/x-www-form-urlencoded\s*(?:;|$)/i.test(request.get('content-type') ?? '')) return false
  if (request.get('sec-fetch-site') === undefined) return request.get('upgrade-insecure-requests') !== undefined
  return request.get('sec-fetch-mode') === 'navigate' && request.get('sec-fetch-dest') === 'document'
}

/** True if the request's Host may be used at all. Otherwise a page has rebound its own name, and no form post is admitted. */
export function hasAllowedHost(request: Request, access: WebAccess, called: CalledPartner): boolean {
  const host = hostOfRequest(request)
  return loopbackHost.test(host) || isAllowedHost(host, access, called)
}

/** Without Fetch Metadata, a link cannot be told from a frame. A script cannot add Upgrade-Insecure-Requests without sending its Origin. */
function isFollowedLink(request: Request): boolean {
  if (request.method !== 'GET') return false
  if (request.get('sec-fetch-site') === undefined) return request.get('upgrade-insecure-requests') !== undefined
  return request.get('sec-fetch-mode') === 'navigate' && ['document', 'empty', undefined].includes(request.get('sec-fetch-dest'))
}

/** A page can make the browser fetch an address without a click. Such a request otherwise looks like a link, or a typed address. */
function isPrefetch(request: Request): boolean {
  return (request.get('sec-purpose') ?? request.get('purpose') ?? request.get('x-moz') ?? '').startsWith('prefetch')
}
