/**
 * `why --live` for a caller in a pod, whose sidecar listens only inside that pod. The command connects to an endpoint itself, with a certificate of the
 * caller, so the called sidecar applies its intentions and forwards the request.
 */
import { once } from 'node:events'
import type { TLSSocket } from 'node:tls'
import type { AgentClient } from '../../../../api-client/client.ts'
import { dialTcp } from '../../../../lib/dial/connect.ts'
import { hostPort } from '../../../../lib/net/address.ts'
import type { WhyProbe } from '../../../../mesh/explain/why-report.ts'
import { isHttp2, isHttpLike } from '../../../../mesh/config/protocol.ts'
import { connectTls } from '../../../../lib/tls/connect-tls.ts'
import { trustOnly } from '../../../../lib/tls/tls-trust.ts'
import { fillPath } from '../../../../wire/api/path.ts'

/**
 * Opens an mTLS connection as the service `source`, for which the token needs `service:write`. Returns undefined if no endpoint is healthy,
 * and throws if the handshake fails.
 */
export async function connectAs(
  source: string,
  { targets, protocol }: WhyProbe,
  client: AgentClient,
  timeoutMs: number,
): Promise<{ socket: TLSSocket; at: string } | undefined> {
  const target = targets.find(each => each.endpoints.some(({ healthy }) => healthy))
  if (!target) return undefined
  const { address, port } = target.endpoints.find(each => each.healthy)!
  const at = hostPort(address, port)
  const path = fillPath('/v1/agent/connect/ca/leaf/*', encodeURIComponent(source))
  const { CertPEM: cert, PrivateKeyPEM: key } = await client.json('GET', path)
  const dialed = await dialTcp({ address, port, leavesCluster: target.leavesCluster }, timeoutMs)
  if (!dialed.ok) throw new Error(`${at} cannot be reached`)
  const socket = connectTls({
    socket: dialed.stream,
    cert,
    key,
    ...trustOnly(target.rootPems),
    servername: target.sni,
    ...(isHttpLike(protocol) && { ALPNProtocols: [isHttp2(protocol) ? 'h2' : 'http/1.1'] }),
    checkServerIdentity: (_, { subjectaltname = '' }) =>
      subjectaltname.split(', ').some(name => target.spiffeIds.some(id => name === `URI:${id}`))
        ? undefined
        : new Error(`${at} has the certificate of another service`),
  }).on('error', () => {})
  await once(socket, 'secureConnect', { signal: AbortSignal.timeout(timeoutMs) }).catch((error: unknown) => {
    socket.destroy()
    throw error
  })
  return { socket, at }
}
