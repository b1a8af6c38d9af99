/**
 * Rewrites the Host of a request, along with the headers that an app compares with Host. The app sees a request as same-origin if and only
 * if the client did: an Origin or Referer with the original host gets the new host, and one that already names the new host gets
 * `foreignHost`. No X-Forwarded-Host is added, because Rails and others would check it in place of Host. mesh/envoy/host-script.ts does the
 * same in an Envoy.
 */
import { removeSecureFlags, restoreCookieDomains, type CookieHead } from './cookie-rewrite.ts'

/** The key in the `Meta` of service-defaults with the Host that the service's sidecars send to the app. */
export const hostHeaderMeta = 'isthmus-host-header'

/**
 * The key in the same `Meta` whose value `neverDerived` lets an app of `share --app` get its caller's Host. Any other value marks an equal
 * `hostHeaderMeta` as copied from the app's URL, and not chosen.
 */
export const derivedHostMeta = 'isthmus-derived-host'
const neverDerived = '-'
/** The value of `--host-header` that removes the operator's choice. */
export const defaultHost = '@default'
/** The value of `--host-header` that passes on the names which isthmus gives the service. */
export const meshHost = '@mesh'
/** A port accepts requests under these names from anyone. Browsers resolve `*.localhost` themselves. */
export const loopbackHost = /^(?:(?:[\w-]+\.)*localhost\.?|127(?:\.\d{1,3}){3}|\[::1\])(?::\d+)?$/i
/** Rails and others prefer these headers to Host, so a caller could choose another site with them. CGI and PHP read `_` and `.` as `-`. */
export const forwardedHostHeaders = ['forwarded', ...['-', '_', '.'].flatMap(a => ['-', '_', '.'].map(b => `x${a}forwarded${b}host`))]
export const foreignHost = 'cross-origin.invalid'
/** These name the page that has sent a request. */
export const pageHeaders = ['origin', 'referer'] as const
/** These hold one URL, which may contain the URLs of others in its query. */
export const requestUrlHeaders = ['destination', 'content-location', 'ping-from', 'ping-to'] as const
export const responseUrlHeaders = ['location', 'content-location', 'content-base', 'access-control-allow-origin', 'sourcemap'] as const
/** These hold URLs among other text, and may be repeated. */
export const requestListHeaders = ['if', 'link'] as const
export const responseListHeaders = [
  'link',
  'link-template',
  'refresh',
  'www-authenticate',
  'content-security-policy',
  'content-security-policy-report-only',
  'permissions-policy',
  'timing-allow-origin',
  'reporting-endpoints',
  'report-to',
] as const
/** Matches the start of a URL in such a header, but not in the query of another URL. */
const listedUrl = /(?<=^|[\s<"',;]|[\s;,]url=)(?:https?:|wss?:)?\/\/[\w.:[\]-]+(?![^\s/?#>"',;])/gi

const ofRequests = { single: [...pageHeaders, ...requestUrlHeaders], lists: requestListHeaders }
const ofResponses = { single: responseUrlHeaders, lists: responseListHeaders }
const ofWebDav = { single: ['destination'], lists: ['if'] }

interface Head {
  /** Lower-case names and their values, in turn. */
  readonly headers: readonly string[]
  get(name: string): string | undefined
  remove(name: string): void
  append(name: string, value: string): void
}

export interface AddressedHead extends Head {
  /** HTTP/1.1 only: the value of the Host field. */
  host?: string | undefined
  /** HTTP/2 only: the value of `:authority`. */
  authority?: string | undefined
}

export function isHostHeader(value: string): boolean {
  return value.length <= 261 && /^(?:[\w.-]+|\[[\da-f:.]+\])(?::\d{1,5})?$/i.test(value)
}

export function isHostChoice(value: string): boolean {
  return value === meshHost || isHostHeader(value)
}

/** True for `localhost` and loopback addresses, but not for the names below `localhost`. */
export function isBareLoopback(host: string): boolean {
  return loopbackHost.test(host) && !/\.localhost/i.test(host)
}

type Meta = Readonly<Record<string, string>>

/** Returns the Host that the operator has chosen for a service. The empty string stands for the caller's Host. */
export function hostHeaderOf(defaults: { meta?: Meta | undefined } | undefined): string | undefined {
  const { [hostHeaderMeta]: host, [derivedHostMeta]: derived } = defaults?.meta ?? {}
  if (host !== undefined && host !== derived && isHostChoice(host)) return host
  return derived === neverDerived ? '' : undefined
}

/** Returns `meta` with this value of `--host-header`, or unchanged if there is none. */
export function withHostHeader(meta: Meta, hostHeader: string | undefined): Meta {
  if (hostHeader === undefined) return meta
  const { [hostHeaderMeta]: _host, [derivedHostMeta]: _derived, ...others } = meta
  if (hostHeader === defaultHost) return others
  return hostHeader ? { ...others, [hostHeaderMeta]: hostHeader } : { ...others, [derivedHostMeta]: neverDerived }
}

/**
 * Returns the Host for an app whose address is `appHost`. The app's links and signed URLs need the caller's port, so that is kept if both
 * names lead to the same machine. For example, a call to `api.vendor.localhost:9000` reaches an app at `localhost:8080` as `localhost:9000`.
 * With `service`, the names that isthmus gives that service pass unchanged.
 */
export function hostForApp(head: AddressedHead, appHost: string, service?: string): string {
  const asked = head.authority ?? head.get('host') ?? ''
  if (hostName(asked) === hostName(appHost) || (service !== undefined && isNameOf(service, asked))) return asked
  return isBareLoopback(appHost) && loopbackHost.test(asked) ? hostName(appHost) + (/:\d{1,5}$/.exec(asked)?.[0] ?? '') : appHost
}

function isNameOf(service: string, host: string): boolean {
  const [, first] = /^([\w.-]+?)\.(?:[\w-]+\.localhost|(?:virtual|service)(?:\.[\w-]+){0,6}\.consul)\.?$/.exec(hostName(host)) ?? []
  return first === service.toLowerCase() && isHostHeader(host)
}

const hostName = (host: string) => host.replace(/:\d{1,5}$/, '').toLowerCase()

/** Returns the original host, which the caller must pass to `restoreHost`. */
export function rewriteHost(head: AddressedHead, host: string): string {
  const asked = head.authority ?? head.get('host') ?? ''
  if (head.authority === undefined) replace(head, 'host', (head.host = host))
  else head.authority = host
  editUrls(head, { single: pageHeaders, lists: [] }, url => moved(url, asked, host) ?? moved(url, host, foreignHost))
  editUrls(head, { single: requestUrlHeaders, lists: requestListHeaders }, url => moved(url, asked, host))
  if (head.get('x-forwarded-host')?.toLowerCase() === asked.toLowerCase()) replace(head, 'x-forwarded-host', host)
  // An app would join the original port to the new host, and `restoreHost` would not recognize that URL.
  if (head.get('x-forwarded-port') === (/:(\d+)$/.exec(asked)?.[1] ?? '443')) head.remove('x-forwarded-port')
  return asked
}

/**
 * Rewrites the URLs and cookies that name the app's own host, so that they apply to the host which the client requested. `isForeign`:
 * the client belongs to a partner.
 */
export function restoreHost(response: CookieHead, host: string, asked: string, isForeign = false): void {
  restoreCookieDomains(response, host, asked, isForeign)
  editUrls(response, ofResponses, url => moved(url, host, asked))
}

/**
 * Presents a plaintext caller's request as one over HTTPS, for an app that serves TLS. The app would otherwise redirect to HTTPS forever,
 * or take its own forms for cross-origin. Returns false if the caller uses HTTPS itself.
 */
export function upgradeScheme(head: AddressedHead): boolean {
  // The first entry of either header describes the client's own connection.
  const usesHttps = /^https\b/i.test(head.get('x-forwarded-proto') ?? '') || /^[^,]*\bproto="?https\b/i.test(head.get('forwarded') ?? '')
  if (head.get('x-forwarded-proto') !== 'https') replace(head, 'x-forwarded-proto', 'https')
  if (usesHttps) return false
  replaceScheme(head, ofRequests, head.authority ?? head.get('host') ?? '', true)
  return true
}

/** Undoes `upgradeScheme` in cookies, and in the URLs of the host that the client requested. */
export function restoreScheme(response: CookieHead, asked: string): void {
  removeSecureFlags(response)
  replaceScheme(response, ofResponses, asked, false)
}

/** For an app without TLS whose caller uses HTTPS, as a guest does: WebDAV servers refuse a destination with another scheme than theirs. */
export function downgradeDestination(head: AddressedHead): void {
  replaceScheme(head, ofWebDav, head.authority ?? head.get('host') ?? '', false)
}

interface UrlHeaders {
  single: readonly string[]
  lists: readonly string[]
}

function replaceScheme(head: Head, names: UrlHeaders, host: string, isSecure: boolean): void {
  editUrls(head, names, url => moved(url, host, host)?.replace(/^(http|ws)s?:/i, isSecure ? '$1s:' : '$1:'))
}

/** `edit` returns undefined to keep a URL. Of a URL in a list, it gets only the scheme and the authority. */
function editUrls(head: Head, { single, lists }: UrlHeaders, edit: (url: string) => string | undefined): void {
  for (const name of single) {
    const url = head.get(name)
    const next = url && edit(url)
    if (next && next !== url) replace(head, name, next)
  }
  for (const name of lists) {
    if (head.get(name) === undefined) continue
    const values = head.headers.filter((_, at, all) => at % 2 === 1 && all[at - 1] === name)
    const edited = values.map(value => value.replace(listedUrl, url => edit(url) ?? url))
    if (edited.every((value, at) => value === values[at])) continue
    head.remove(name)
    for (const value of edited) head.append(name, value)
  }
}

function replace(head: Head, name: string, value: string): void {
  head.remove(name)
  head.append(name, value)
}

/** Replaces the host `from` in a URL by `to`. Returns undefined if the URL has another host. */
function moved(url: string, from: string, to: string): string | undefined {
  const [, scheme = '', authority, rest] = /^(https?:|wss?:)?\/\/([^/?#]*)(.*)$/is.exec(url) ?? []
  const defaultPort = /s:$/i.test(scheme) ? /:443$/ : /:80$/
  const plain = (host: string) => host.toLowerCase().replace(defaultPort, '')
  return authority && plain(authority) === plain(from) ? `${scheme}//${to}${rest}` : undefined
}

/** The statuses with which apps refuse a Host: Django 400, Vite and Rails 403, and 421 by RFC 9110. */
export function isHostRefusal(status: number | undefined): boolean {
  return status === 400 || status === 403 || status === 421
}
