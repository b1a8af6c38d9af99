/** A TCP check: passes when a connection succeeds within the timeout, with TCPUseTLS including the TLS handshake. Nothing is sent. */
import { messageOf } from '../lib/errors.ts'
import type { CheckDefinition } from '../mesh/check.ts'
import { dial, tlsOptions, withDeadline } from './connect.ts'
import { failure, type Outcome } from './poll.ts'

export async function checkTcp(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const { tcp: address = '', tcpUseTls } = definition
  try {
    const socket = await withDeadline(definition, stop, over =>
      dial(definition, address, tcpUseTls ? tlsOptions(definition) : undefined, over),
    )
    socket.destroy()
    return { status: 'passing', output: `TCP${tcpUseTls ? '+TLS' : ''} connect ${address}: Success` }
  } catch (error) {
    return failure(messageOf(error), error)
  }
}
