/**
 * A client-only sidecar makes calls as a service and accepts none. It is not registered, so nothing remains when it is killed. Its proxy ID
 * contains the name of the service, for which its token needs `service:write`.
 */
export function clientOnlyId(service: string): string {
  return `@client:${service}`
}

/** Returns the service in the proxy ID of a client-only sidecar, or undefined for any other proxy ID. */
export function clientOnlyService(proxyId: string): string | undefined {
  return /^@client:(\w[\w.-]{0,255})$/.exec(proxyId)?.[1]
}
