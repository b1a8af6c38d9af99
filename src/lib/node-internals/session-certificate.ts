/** Reads the peer's certificate from a socket's TLS session, which OpenSSL serializes as a DER SEQUENCE with that certificate in `[3]`. */
import type { TLSSocket } from 'node:tls'

const peerTag = 0xa3

/** Returns undefined if the peer has sent no certificate, or the socket is closed. */
export function sessionCertificate(socket: TLSSocket): Buffer | undefined {
  // Some versions of Node wrap the result of the public `getSession` in a format of their own.
  const session = (socket as { _handle?: { getSession(): Buffer | undefined } | null })._handle?.getSession()
  if (!session) return undefined
  for (let at = contentAt(session, 0).start; at < session.length;) {
    const { start, end } = contentAt(session, at)
    // Copy the certificate, because the rest of the buffer holds the session's secret.
    if (session[at] === peerTag) return Buffer.from(session.subarray(start, end))
    at = end
  }
  return undefined
}

function contentAt(der: Buffer, at: number): { start: number; end: number } {
  const first = der[at + 1]!
  const lengthBytes = first < 0x80 ? 0 : first - 0x80
  const start = at + 2 + lengthBytes
  return { start, end: start + (lengthBytes === 0 ? first : der.readUIntBE(at + 2, lengthBytes)) }
}
