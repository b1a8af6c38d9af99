/** Keeps credentials out of logs, spans and `tap`. A format cannot switch this off, because its author need not own the service. */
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

/** Replaces each value of the query by `*`. No list of names could tell which of them are secret. */
export function withoutQueryValues(target: string): string {
  const at = target.indexOf('?')
  if (at < 0) return target
  const parts = target.slice(at + 1).split('&')
  return `${target.slice(0, at)}?${parts.map(part => `${/^[^=]{1,64}=(?=[^=])/.exec(part)?.[0] ?? ''}*`).join('&')}`
}

/** Headers such as Referer and Location. */
export function holdsUrl(header: string): boolean {
  return /(?:referer|location|link|ur[il]|path)$/.test(header)
}

/** Also removes the user, the password and the fragment. */
export function withoutUrlSecrets(url: string): string {
  return withoutQueryValues(url.split('#', 1)[0]!.replace(/\/\/[^/?]*@/, '//'))
}
