/** Short descriptions of the listeners and rules of ingress and API gateways. */
import type { JwtRequirement } from '../config/intention-entry.ts'
import type { EdgeListener, EdgeMatch } from '../snapshot/edge-listener.ts'
import { schemeOf } from './edge-admission.ts'

export function listenerText(listener: EdgeListener): string {
  return `port ${listener.port} (${listener.protocol === 'tcp' && listener.tls ? 'tcp with TLS' : schemeOf(listener)})`
}

/** Describes a match, as in `POST, prefix /shop/, header x-beta present`. */
export function matchText({ path, method, headers, query }: EdgeMatch): string {
  const condition = (what: string) => (each: EdgeMatch['headers'][number]) =>
    `${what} ${each.name} ${each.match}${each.match === 'present' ? '' : ` ${each.value}`}`
  const parts = [method, path.value && `${path.match} ${path.value}`, ...headers.map(condition('header')), ...query.map(condition('query'))]
  return parts.filter(Boolean).join(', ') || 'any request'
}

/** Describes JWT requirements, as in `a token of login with role = admin`. Returns an empty string if there are none. */
export function tokensText(requirements: readonly JwtRequirement[]): string {
  const texts = requirements.map(({ providers }) =>
    providers
      .map(({ name, verifyClaims = [] }) => {
        const claims = verifyClaims.map(({ path, value }) => `${path.join('.')} = ${value}`).join(', ')
        return `a token of ${name}${claims && ` with ${claims}`}`
      })
      .join(' or '),
  )
  return [...new Set(texts)].join(', and ')
}

export function certificateNames({ tls }: EdgeListener): string[] {
  return (tls?.certificates ?? []).map(each => (each.source === 'mesh' ? "that of the cluster's CA" : each.name))
}
