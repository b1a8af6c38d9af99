/**
 * Tells a caller that its new connection is refused at a limit. A reset would look like an outage, and the caller would fail over. So the
 * proxy answers the ClientHello with a TLS alert, which costs no handshake and passes through gateways like any other byte. The alert is
 * not authenticated, so a caller must never take it as proof that the server is healthy.
 */
import type { DialFailure } from '../../lib/dial/connect.ts'
import type { ByteStream } from './byte-stream.ts'

/** A fatal `user_canceled` (RFC 8446, 6.1). Other TLS servers send this alert only as a warning, which Node reports differently. */
export const limitAlert = Buffer.from([21, 3, 3, 0, 2, 2, 90])
const alertCode = 'ERR_SSL_TLSV1_ALERT_USER_CANCELLED'

/**
 * A refused connection stays open until the caller closes it, because unread bytes would turn its end into a reset that can overtake the
 * alert. These limits bound the time, and the number of such connections in the process.
 */
const lingerLimits = { ms: 1000, connections: 128 } as const
let lingering = 0

/** Sends the alert and closes the connection. Call it before any other byte was sent. */
export function refuseAtLimit(client: ByteStream): void {
  if (client.destroyed) return
  const close = () => void client.destroy()
  client.on('error', () => {})
  client.write(limitAlert)
  if (lingering >= lingerLimits.connections) return void client.end(close)
  lingering += 1
  const timer = setTimeout(close, lingerLimits.ms).unref()
  client.once('close', () => {
    lingering -= 1
    clearTimeout(timer)
  })
  client.end()
  client.resume()
}

/** True if a sidecar or gateway has refused this dial at a limit. */
export function isAtLimit({ cause }: Pick<DialFailure, 'cause'>): boolean {
  return cause === alertCode
}
