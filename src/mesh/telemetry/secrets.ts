/** Keeps credentials out of logs, spans and `tap`. A log format cannot switch this off, because the format's author may not own the service. */
import type { JwtProviderResource } from '../snapshot/snapshot.ts'

export const hidden = '[secret]'

const secretName =
  /auth(?!or$|ority)|cookie|token|secret|passw|pwd|key|session|signature|credential|jwt|assertion|csrf|xsrf|websocket-protocol|^(?:sig|code)$/

/** The names of headers and query parameters whose values are never written. */
export class Secrets {
  readonly names: readonly string[]

  constructor(providers: Iterable<JwtProviderResource> = []) {
    this.names = [...providers]
      .flatMap(({ locations, forwarding }) => [forwarding?.header, ...locations.map(each => (each.header ?? each.queryParam)?.name)])
      .flatMap(name => (name ? [name.toLowerCase()] : []))
  }

  has(name: string): boolean {
    const lower = name.toLowerCase()
    return secretName.test(lower) || this.names.includes(lower)
  }
}

/** Replaces each query value with `*`, because no list of names could identify all parameters that are secret. */
export function withoutQueryValues(target: string): string {
  const at = target.indexOf('?')
  if (at < 0) return target
  const parts = target.slice(at + 1).split('&')
  return `${target.slice(0, at)}?${parts.map(part => `${/^[^=]{1,64}=(?=[^=])/.exec(part)?.[0] ?? ''}*`).join('&')}`
}

/** True for headers whose value is a URL, such as Referer and Location. */
export function holdsUrl(header: string): boolean {
  return /(?:referer|location|link|ur[il]|path)$/.test(header)
}

/** Removes a URL's query values, user, password and fragment. */
export function withoutUrlSecrets(url: string): string {
  return withoutQueryValues(url.split('#', 1)[0]!.replace(/\/\/[^/?]*@/, '//'))
}
