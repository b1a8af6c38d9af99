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
 * The key in the same `Meta` that repeats a Host which `share --app` has derived from the app's URL. Only such a Host follows the app. The
 * value `neverDerived` records that the operator has chosen the caller's Host.
 */
export const derivedHostMeta = 'isthmus-derived-host'
export const neverDerived = '-'
export const foreignHost = 'cross-origin.invalid'
export const requestUrlHeaders = ['origin', 'referer'] as const
export const responseUrlHeaders = ['location', 'content-location'] as const

interface Head {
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

export function hostHeaderOf(defaults: { meta?: Readonly<Record<string, string>> | undefined } | undefined): string | undefined {
  const host = defaults?.meta?.[hostHeaderMeta]
  return host !== undefined && isHostHeader(host) ? host : undefined
}

/** Returns the original host, which the caller must pass to `restoreHost`. */
export function rewriteHost(head: AddressedHead, host: string): string {
  const asked = head.authority ?? head.get('host') ?? ''
  if (head.authority === undefined) replace(head, 'host', (head.host = host))
  else head.authority = host
  for (const name of requestUrlHeaders) {
    const url = head.get(name)
    const next = url && (moved(url, asked, host) ?? moved(url, host, foreignHost))
    if (next) replace(head, name, next)
  }
  if (head.get('x-forwarded-host')?.toLowerCase() === asked.toLowerCase()) replace(head, 'x-forwarded-host', host)
  // An app would join the original port to the new host, and `restoreHost` would not recognize that URL.
  if (head.get('x-forwarded-port') === (/:(\d+)$/.exec(asked)?.[1] ?? '443')) head.remove('x-forwarded-port')
  return asked
}

/** Rails and others prefer these headers to Host, so a caller could choose another site with them. */
export function removeForwardedHosts(head: Head): void {
  for (const name of ['x-forwarded-host', 'x_forwarded_host', 'forwarded']) head.remove(name)
}

/**
 * Rewrites the redirects and cookies that name the app's own host, so that they apply to the host which the client requested. `isForeign`:
 * the client belongs to a partner.
 */
export function restoreHost(response: CookieHead, host: string, asked: string, isForeign = false): void {
  restoreCookieDomains(response, host, asked, isForeign)
  for (const name of responseUrlHeaders) {
    const url = response.get(name)
    const next = url && moved(url, host, asked)
    if (next) replace(response, name, next)
  }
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
  replaceScheme(head, requestUrlHeaders, head.authority ?? head.get('host') ?? '', 'https:')
  return true
}

/** Undoes `upgradeScheme` in cookies, and in a redirect to the host that the client requested. */
export function restoreScheme(response: CookieHead, asked: string): void {
  removeSecureFlags(response)
  replaceScheme(response, responseUrlHeaders, asked, 'http:')
}

function replaceScheme(head: Head, names: readonly string[], host: string, scheme: string): void {
  for (const name of names) {
    const url = moved(head.get(name) ?? '', host, host)
    if (url) replace(head, name, url.replace(/^https?:/i, scheme))
  }
}

function replace(head: Head, name: string, value: string): void {
  head.remove(name)
  head.append(name, value)
}

/** Replaces the host `from` in a URL by `to`. Returns undefined if the URL has another host. */
function moved(url: string, from: string, to: string): string | undefined {
  const [, scheme = '', authority, rest] = /^(https?:)?\/\/([^/?#]*)(.*)$/is.exec(url) ?? []
  const defaultPort = scheme.length === 'https:'.length ? /:443$/ : /:80$/
  const plain = (host: string) => host.toLowerCase().replace(defaultPort, '')
  return authority && plain(authority) === plain(from) ? `${scheme}//${to}${rest}` : undefined
}

/** The statuses with which apps refuse a Host: Django 400, Vite and Rails 403, and 421 by RFC 9110. */
export function isHostRefusal(status: number | undefined): boolean {
  return status === 400 || status === 403 || status === 421
}
