/** Starts a request to an agent. Commands and proxies get its address, TLS settings and credentials from here. */
import type { ClientRequest, OutgoingHttpHeaders, RequestOptions } from 'node:http'
import { hostOfUrl } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { tlsConnectionOptions } from '../lib/tls/client-tls.ts'
import { httpAgent, ownRequest } from '../lib/dial/http-agent.ts'
import { unrefInApp } from '../lib/net/unref-sockets.ts'
import { currentToken } from './token.ts'

/** Throws if a TLS file cannot be used. */
export function requestAgent(
  address: AgentAddress,
  options: Omit<RequestOptions, 'headers'> & { headers: OutgoingHttpHeaders },
): ClientRequest {
  const { url, tls = {}, basicAuth } = address
  const [isTls, token] = [url.startsWith('https:'), currentToken(address)]
  return ownRequest({
    ...(url.startsWith('unix://') ? { socketPath: url.slice('unix://'.length) } : { host: hostOfUrl(url), port: new URL(url).port }),
    ...(isTls && tlsConnectionOptions(tls)),
    ...options,
    agent: options.createConnection ? undefined : (options.agent ?? httpAgent(isTls)),
    defaultPort: isTls ? 443 : 80,
    auth: basicAuth,
    headers: { ...options.headers, ...(token && { 'x-consul-token': token }) },
  }).on('socket', unrefInApp)
}
