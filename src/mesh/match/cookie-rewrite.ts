/** Translates the `Domain` and `Secure` attributes of cookies, for the translations of host-rewrite.ts. Names and values never change. */

export interface CookieHead {
  /** Lower-case names and their values, in turn. */
  readonly headers: readonly string[]
  get(name: string): string | undefined
  remove(name: string): void
  append(name: string, value: string): void
}

interface Attribute {
  /** The name and the value, in lower case. */
  name: string
  value: string
}

/** Returns the name of the attribute to remove from a cookie, if any. */
type Choose = (cookieName: string, attributes: readonly Attribute[]) => string | undefined

/**
 * Binds a cookie for the app's `host` to the host that the caller has `asked` for. Its `Domain` is removed, not replaced, because any
 * `Domain` includes subdomains. A cookie that is valid for the caller as it is stays, as single sign-on behind a gateway needs, unless
 * `isForeign`: the other names in a partner's domain, such as `consul` or `localhost`, belong to other services.
 */
export function restoreCookieDomains(response: CookieHead, host: string, asked: string, isForeign: boolean): void {
  removeAttribute(response, (_, attributes) => {
    // The last `Domain` with a value applies (RFC 6265 5.2.3).
    const domain = attributes.findLast(each => each.name === 'domain' && each.value !== '')?.value.replace(/^\./, '')
    if (domain === undefined || host.toLowerCase() === asked.toLowerCase()) return undefined
    // Browsers do not share the cookies of a single label with the names below it.
    const isTranslated = covers(domain, asked) ? isForeign || !domain.includes('.') : covers(domain, host)
    return isTranslated ? 'domain' : undefined
  })
}

/** Lets a caller without TLS return the cookies of an app with TLS. `Secure` stays wherever a browser would refuse the cookie without it. */
export function removeSecureFlags(response: CookieHead): void {
  removeAttribute(response, (cookieName, attributes) => {
    const isCrossSite = attributes.findLast(each => each.name === 'samesite')?.value === 'none'
    const needsSecure = isCrossSite || /^__(?:secure|host|http)-/i.test(cookieName) || attributes.some(each => each.name === 'partitioned')
    return needsSecure ? undefined : 'secure'
  })
}

function covers(domain: string, authority: string): boolean {
  const host = authority.toLowerCase().replace(/:\d+$/, '')
  return host === domain || host.endsWith(`.${domain}`)
}

function removeAttribute(response: CookieHead, choose: Choose): void {
  if (response.get('set-cookie') === undefined) return
  const cookies = response.headers.filter((_, at, all) => at % 2 === 1 && all[at - 1] === 'set-cookie')
  const edited = cookies.map(cookie => {
    const [pair = '', ...texts] = cookie.split(';')
    const attributes = texts.map(attributeOf)
    const removed = choose(pair.trim(), attributes)
    return [pair, ...texts.filter((_, at) => attributes[at]!.name !== removed)].join(';')
  })
  if (edited.every((cookie, at) => cookie === cookies[at])) return
  response.remove('set-cookie')
  for (const cookie of edited) response.append('set-cookie', cookie)
}

function attributeOf(text: string): Attribute {
  const [name = '', ...value] = text.toLowerCase().split('=')
  return { name: name.trim(), value: value.join('=').trim() }
}
