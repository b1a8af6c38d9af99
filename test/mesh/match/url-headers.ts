/** Headers with URLs. `SITE` is translated between the hosts of the caller and the app; `APP` names the app where it must stay. */

export const requestHeaders = [
  ['destination', 'http://SITE/inbox/b'],
  ['if', '<http://SITE/a> (<urn:uuid:1>) <http://other.example/b> (["x"])'],
  ['link', '<http://SITE/type>; rel="type"'],
  ['origin', 'http://SITE'],
] as const

export const responseHeaders = [
  ['location', 'http://SITE/login?next=http://APP/'],
  ['link', '<http://SITE/2>; rel="next", <//SITE/9>; rel="last"'],
  ['link', '<http://other.example/?from=http://APP/>, <http://APP.example/>, <http://APP@other.example/>'],
  ['refresh', '0; URL=http://SITE/done'],
  ['www-authenticate', 'Bearer realm="http://SITE/token",service="APP"'],
  ['access-control-allow-origin', 'http://SITE'],
  ['content-security-policy', "default-src 'self' http://SITE; connect-src ws://SITE"],
] as const

export function headersAt(headers: readonly (readonly [string, string])[], site: string, app: string): [string, string][] {
  return headers.map(([name, value]) => [name, value.replaceAll('SITE', site).replaceAll('APP', app)])
}
