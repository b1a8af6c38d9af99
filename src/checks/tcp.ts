/** A TCP check: passes when a connection succeeds within the timeout, with TCPUseTLS including the TLS handshake. Nothing is sent. */
import { hostPort } from '../lib/net/address.ts'
import { appCheckName, ipv4Loopback, type Loopback } from '../lib/dial/loopback.ts'
import { messageOf } from '../lib/errors.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { dial, parseAddress, tlsOptions, withDeadline } from './connect.ts'
import { failure, type Outcome } from './poll.ts'

export async function checkTcp(definition: CheckDefinition, stop: AbortSignal, loopback?: Loopback): Promise<Outcome> {
  const { tcp = '', name } = definition
  const { host, port = 0 } = parseAddress(tcp) ?? {}
  if (!loopback || name !== appCheckName || host !== ipv4Loopback) return (await attempt(definition, tcp, stop)).outcome
  const connect = (address: string) => attempt(definition, hostPort(address, port), stop)
  return (await loopback.connect(port, connect, each => each.outcome.isRefused === true)).outcome
}

async function attempt(definition: CheckDefinition, address: string, stop: AbortSignal): Promise<{ ok: boolean; outcome: Outcome }> {
  const { tcpUseTls } = definition
  try {
    const socket = await withDeadline(definition, stop, over =>
      dial(definition, address, tcpUseTls ? tlsOptions(definition) : undefined, over),
    )
    socket.destroy()
    return {
      ok: true,
      outcome: { status: 'passing', output: `TCP${tcpUseTls ? '+TLS' : ''} connect ${address}: Success` },
    }
  } catch (error) {
    return { ok: false, outcome: failure(messageOf(error), error) }
  }
}
