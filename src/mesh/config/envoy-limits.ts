/** Warnings about settings that an Envoy cannot enforce. Config writes and `isthmus check` use the same texts. */

export const envoyQuotaNote =
  'limits apply to each instance of a sidecar or gateway; an Envoy enforces only the request rates of HTTP services, and no limit on concurrency, connections or bandwidth'

export const envoyHostsNote =
  'Hosts are not enforced for an app whose sidecar is an Envoy: it serves no DNS, so the app resolves them outside the mesh'

export const envoyRevocationNote =
  "an Envoy closes in-flight HTTP requests only at its drain time, ten minutes by default. For a tcp service, it closes every caller's connections at once."

/** Whether a custom listener in this `Config` has an access log of its own. */
export function hasCustomLog(config: Readonly<Record<string, unknown>> = {}): boolean {
  return Object.entries(config).some(([key, text]) => /^envoy_.*listeners?_json$/.test(key) && /"access_?log"/i.test(String(text)))
}

export const customLogNote = 'an access log in a custom listener of an Envoy is not redacted, and its path is not checked'

export const envoyHostSourceNote = 'an Envoy cannot apply the source address "host", and refuses all callers: use a sidecar of isthmus'
