/** Performs one diagnostic TLS handshake without a client certificate. No data reaches an app. */
import type { X509Certificate } from 'node:crypto'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { connectTls } from '../tls/connect-tls.ts'
import { peerLeaf } from '../tls/peer-leaf.ts'
import { type PlainTarget, dialTcp } from './connect.ts'

export type Handshake =
  /** `cause` is the error code of the direct attempt, and undefined after a timeout. */
  | { end: 'unconnected'; cause: string | undefined; proxyProblem: string | undefined }
  /** `verifyError` is the code of Node's own verification, if that has failed. */
  | { end: 'certificate'; chain: X509Certificate[]; verifyError?: string }
  /** `isReset` is true after a TCP reset, and false after an orderly close or a TLS alert. */
  | { end: 'closed'; cause: string; isReset: boolean }
  | { end: 'silent' }

/** A reset after this fraction of the timeout counts as no response. */
const lateShare = 0.8

export async function handshake(
  at: PlainTarget,
  options: ConnectionOptions,
  timeoutMs: number,
  presentedChain = (socket: TLSSocket) => [peerLeaf(socket) ?? []].flat(),
): Promise<Handshake> {
  const dialed = await dialTcp(at, timeoutMs)
  if (!dialed.ok)
    return {
      end: 'unconnected',
      cause: dialed.proxyProblem === undefined ? dialed.cause : dialed.directCause,
      proxyProblem: dialed.proxyProblem,
    }
  return new Promise(resolve => {
    // The caller verifies the certificate, in the same way as a sidecar.
    const socket = connectTls({ ...options, socket: dialed.stream, rejectUnauthorized: false })
    const done = (result: Handshake) => {
      clearTimeout(timer)
      resolve(result)
      socket.destroy()
    }
    const timer = setTimeout(() => done({ end: 'silent' }), timeoutMs)
    const startedMs = performance.now()
    const closed = ({ code, message, syscall }: Partial<NodeJS.ErrnoException>) => {
      // A gateway resets the connection if the ClientHello never arrives, so a late reset also means that packets were lost.
      if (syscall !== undefined && performance.now() - startedMs > timeoutMs * lateShare) return done({ end: 'silent' })
      // With TLS 1.2, a server shows its certificate and then refuses a client that has none.
      const chain = presentedChain(socket)
      done(chain.length > 0 ? { end: 'certificate', chain } : { end: 'closed', cause: code ?? message!, isReset: syscall !== undefined })
    }
    socket.once('secureConnect', () =>
      done({ end: 'certificate', chain: presentedChain(socket), verifyError: socket.authorizationError?.toString() }),
    )
    socket.prependListener('_tlsError', closed).on('error', closed)
    socket.on('close', () => closed({ message: 'the connection was closed' }))
  })
}

/**
 * Sends only the first bytes of a ClientHello, and returns true if the connection is reset within `waitMs`. A proxy would wait for the
 * rest, so such a reset comes from the network.
 */
export async function resetsAnyData(at: PlainTarget, waitMs: number): Promise<boolean> {
  const dialed = await dialTcp(at, waitMs)
  if (!dialed.ok) return false
  const socket = dialed.stream
  return new Promise<boolean>(resolve => {
    const timer = setTimeout(() => resolve(false), waitMs)
    socket.once('error', () => resolve(true)).once('close', () => clearTimeout(timer))
    socket.resume().write(Buffer.from([22, 3, 1]))
  }).finally(() => socket.destroy())
}
