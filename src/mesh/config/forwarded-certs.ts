/** Whether the X-Forwarded-Client-Cert that a service's app gets contains the caller's certificates, which add about 2 kB to each request. */

/** The key in the `Meta` of service-defaults. Its value is `true` or `false`. */
export const forwardCertsMeta = 'isthmus-forward-certs'

/** A service outside the mesh gets the certificates only if the key says so. */
export function omitsCerts(defaults: { meta?: Readonly<Record<string, string>> | undefined } | undefined, isOutside = false): boolean {
  const value = defaults?.meta?.[forwardCertsMeta]
  return isOutside ? value !== 'true' : value === 'false'
}

/** Returns `meta` with this choice, or unchanged if there is none. */
export function withForwardCerts(meta: Record<string, string>, forwardCerts: boolean | undefined): Record<string, string> {
  return forwardCerts === undefined ? meta : { ...meta, [forwardCertsMeta]: String(forwardCerts) }
}
