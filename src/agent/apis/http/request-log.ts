/** The URL of a request for the log: without the values of tokens, at most 2048 characters. */

const maxLength = 2048
/** Consul's legacy ACL endpoints have a token in their path. */
const tokenInPath = /^(\/v1\/acl\/(?:info|clone|destroy|update)\/).+/i
/** Matches a request header inside a parameter value: the web UI sends its whole `why` query in one parameter. */
const headerInView = /header%3D/i

export function urlForLog(target: string): string {
  const url = target.replace(/^[a-z][a-z0-9+.-]*:\/\/[^/?]*/i, '')
  const mark = url.indexOf('?')
  const path = (mark === -1 ? url : url.slice(0, mark)).replace(tokenInPath, '$1<hidden>')
  const query =
    mark === -1
      ? ''
      : `?${url
          .slice(mark + 1)
          .split('&')
          .map(parameterForLog)
          .join('&')}`
  return `${path}${query}`.slice(0, maxLength)
}

function parameterForLog(pair: string): string {
  const name = pair.split('=', 1)[0]!
  return isPublic(name) && !headerInView.test(pair) ? pair : `${name}=<hidden>`
}

/**
 * True if the parameter's value may be logged. A name that cannot be decoded might be `token`, and the `header` parameter of `why` may hold
 * secrets.
 */
function isPublic(name: string): boolean {
  try {
    return !/token|secret|^header$/i.test(decodeURIComponent(name))
  } catch {
    return false
  }
}
