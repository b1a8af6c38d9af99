/** The header names that config entries may modify. Framing, hop-by-hop and identity headers belong to the proxies. */

export const headerToken = /^[!#$%&'*+.^_`|~0-9a-z-]+$/

const untouchable = new Set([
  'host',
  'connection',
  'keep-alive',
  'proxy-connection',
  'transfer-encoding',
  'content-length',
  'http2-settings',
  'te',
  'trailer',
  'upgrade',
  'expect',
  'x-forwarded-client-cert',
])

/** True if an entry may add, set or remove this header; `name` in lower case. */
export function isEditable(name: string): boolean {
  return headerToken.test(name) && !untouchable.has(name.replaceAll('_', '-')) && !isPartnerHeader(name)
}

/** Gives the app this cluster's name for the calling peer or guest. Every proxy drops it from the requests that it parses. */
export const partnerHeader = 'x-isthmus-partner'

/** Accepts any punctuation in place of a dash, because CGI servers and PHP map several characters to the same variable name. */
export function isPartnerHeader(name: string): boolean {
  return name.length === partnerHeader.length && /^x[^a-z\d]isthmus[^a-z\d]partner$/i.test(name)
}

/**
 * Tells a calling proxy how often a failed request has already been retried. The caller deducts that from its own retries, so that the
 * retries of several proxies do not multiply.
 */
export const retriesHeader = 'x-isthmus-retries'

/**
 * Marks a proxy's own 503 for a limit, so that a caller does not fail over from a target that only protects itself. A sidecar removes it
 * from the responses of its app, and a caller accepts it only from an isthmus proxy.
 */
export const limitHeader = 'x-isthmus-overloaded'

/** The header as a list of response fields: its name, then its value. */
export const limitFields: readonly string[] = [limitHeader, 'true']

/**
 * In a request, asks the caller's own sidecar to name the target in the same header of the response (routing/served-by.ts). No proxy forwards
 * the header of a request, and the sidecar replaces that of the response.
 */
export const servedByHeader = 'x-isthmus-served-by'

/** See proxy/http1/app-unreached.ts. */
export const unreachedHeader = 'x-isthmus-app-unreached'
