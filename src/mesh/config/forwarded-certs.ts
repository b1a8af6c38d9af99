/** Whether the X-Forwarded-Client-Cert that a service's app gets contains the caller's certificates, which add about 2 kB to each request. */

/** The key in the `Meta` of service-defaults. The certificates are left out if its value is `false`. */
export const forwardCertsMeta = 'isthmus-forward-certs'

export function omitsCerts(defaults: { meta?: Readonly<Record<string, string>> | undefined } | undefined): boolean {
  return defaults?.meta?.[forwardCertsMeta] === 'false'
}

/** Returns `meta` with this choice, or unchanged if there is none. */
export function withForwardCerts(meta: Record<string, string>, forwardCerts: boolean | undefined): Record<string, string> {
  return forwardCerts === undefined ? meta : { ...meta, [forwardCertsMeta]: String(forwardCerts) }
}
