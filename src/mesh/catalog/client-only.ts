/**
 * A client-only sidecar makes calls as a service and accepts none. It is not registered, so nothing remains when it is killed. Its proxy id names the
 * service, for which its token needs `service:write`.
 */
export function clientOnlyId(service: string): string {
  return `@client:${service}`
}

/** Undefined for the id of any other proxy. */
export function clientOnlyService(proxyId: string): string | undefined {
  return /^@client:(\w[\w.-]{0,255})$/.exec(proxyId)?.[1]
}
