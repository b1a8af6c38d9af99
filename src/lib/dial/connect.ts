/** Opens one connection that carries no mesh identity. One timeout covers the whole attempt, and a failed attempt closes its socket. */
import type { X509Certificate } from 'node:crypto'
import { connect as connectTcp, type Socket } from 'node:net'
import type { ConnectionOptions } from 'node:tls'
import { connectTls } from '../tls/connect-tls.ts'
import { dialer } from './dialer.ts'
import { timerDelay } from '../duration.ts'
import { unrefInApp } from '../net/unref-sockets.ts'
import { useSharedBuffer, socketOptions } from '../node-internals/socket-reads.ts'
import { peerLeaf } from '../tls/peer-leaf.ts'
import { certificateFault, handshakeFault, type TlsFault } from './tls-fault.ts'

export type Dialed<S> = DialSuccess<S> | DialFailure
interface DialSuccess<S> {
  ok: true
  stream: S
  /** Duration of the TCP handshake, or of the CONNECT exchange with the egress proxy: an estimate of the round-trip time. */
  connectMs?: number | undefined
}
export interface DialFailure {
  ok: false
  reason: 'refused' | 'timeout' | 'identity'
  /** Envoy's text for the response to the app. */
  reset: 'remote connection failure' | 'connection timeout'
  /** The error code of the system, such as `ECONNREFUSED`, followed by the problem of the egress proxy if that was tried. */
  cause?: string | undefined
  proxyProblem?: string
  /** Set with `proxyProblem`: the error code of the direct attempt. */
  directCause?: string | undefined
  /** The other end accepted the connection, and then did not finish the handshake in time. */
  wasAccepted?: boolean
  /** Set by a dial within the mesh if the TCP connection was established, so that the handshake has failed. */
  wasConnected?: boolean
  /** Set if the server's certificate is refused for its dates. */
  dateFault?: { early: boolean; text: string } | undefined
  /** Set by `dialPublicTls` if the server accepted the connection (tls-fault.ts). */
  tlsFault?: TlsFault
}

export const refused: DialFailure = { ok: false, reason: 'refused', reset: 'remote connection failure' }
const timedOut: DialFailure = { ok: false, reason: 'timeout', reset: 'connection timeout' }

export interface PlainTarget {
  address: string
  port: number
  socketPath?: string | undefined
  /** The local address. `address` must then be an IP address of this host. */
  sourceAddress?: string | undefined
  /** The address is a peer's, so the egress proxy applies. */
  leavesCluster?: boolean | undefined
  /** See `DialTarget`. */
  isUnauthenticated?: boolean
}

/** Opens a connection without TLS. `onSocket` gets the socket before it is connected. */
export function dialPlain(target: PlainTarget, timeoutMs: number, onSocket?: (socket: Socket) => void): Promise<Dialed<Socket>> {
  if (!target.socketPath && !target.sourceAddress && !dialer.isSingleAttempt(target.address, target.port, target.leavesCluster)) {
    return dialTcp(target, timeoutMs, onSocket).then(tcp => (tcp.ok ? { ...tcp, stream: useSharedBuffer(tcp.stream) } : tcp))
  }
  const options = target.socketPath
    ? { path: target.socketPath }
    : { host: target.address, port: target.port, localAddress: target.sourceAddress }
  // With an ordinary object, Node's copy of the options would get new hidden classes for each connection.
  const allOptions = { __proto__: null, ...options, ...socketOptions }
  const socket = tryOpen(() => useSharedBuffer(connectTcp(allOptions)))
  if (socket) onSocket?.(socket)
  return socket ? settle(socket, 'connect', timeoutMs, () => ({ ok: true, stream: socket })) : Promise.resolve(refused)
}

/** Like `dialPlain`, for Node's HTTP clients, which need a socket with a read buffer of its own. */
export function dialUnshared({ address, port, sourceAddress }: PlainTarget, timeoutMs: number): Promise<Dialed<Socket>> {
  const socket = tryOpen(() => connectTcp({ host: address, port, localAddress: sourceAddress, noDelay: true }))
  return socket ? settle(socket, 'connect', timeoutMs, () => ({ ok: true, stream: socket })) : Promise.resolve(refused)
}

/** Opens a TCP connection through the shared dialer, which is needed for a host name and wherever the egress proxy applies. */
export async function dialTcp(
  { address: host, port, leavesCluster, isUnauthenticated }: PlainTarget,
  timeoutMs: number,
  onSocket?: (socket: Socket) => void,
): Promise<Dialed<Socket>> {
  const deadline = new AbortController()
  const timer = setTimeout(() => deadline.abort(), timerDelay(timeoutMs))
  let proxyProblem: string | undefined
  const onProxyProblem = (text: string) => (proxyProblem = text)
  try {
    const { socket, connectMs } = await dialer.connect(
      { host, port, leavesCluster, isUnauthenticated, socketOptions, onSocket, onProxyProblem },
      deadline.signal,
    )
    return { ok: true, stream: socket, connectMs }
  } catch (error) {
    const failure = deadline.signal.aborted ? timedOut : { ...refused, cause: (error as NodeJS.ErrnoException).code }
    if (proxyProblem === undefined) return failure
    return { ...failure, proxyProblem, directCause: failure.cause, cause: `${failure.cause ?? failure.reason}; ${proxyProblem}` }
  } finally {
    clearTimeout(timer)
  }
}

/**
 * Opens a TLS connection to a server outside the mesh. The caller gets the socket only if Node verifies the certificate according to `tls`,
 * or if `isPinned` accepts the leaf. No session is resumed, so each connection proves the server's key.
 */
export async function dialPublicTls(
  target: PlainTarget,
  timeoutMs: number,
  tls: Omit<ConnectionOptions, 'session'>,
  isPinned?: (leaf: X509Certificate) => boolean,
): Promise<Dialed<Socket>> {
  const { address: host, port, sourceAddress: localAddress } = target
  const endsMs = performance.now() + timeoutMs
  const tcp = localAddress || dialer.isSingleAttempt(host, port, false) ? undefined : await dialTcp(target, timeoutMs)
  if (tcp?.ok === false) return tcp
  const options = { host, port, localAddress, socket: tcp?.stream, ...socketOptions, ...tls, rejectUnauthorized: false }
  const socket = tryOpen(() => connectTls(options))
  if (!socket) {
    tcp?.stream.destroy()
    return refused
  }
  socket.setNoDelay(true)
  let isConnected = tcp !== undefined
  let tlsFault: TlsFault | undefined
  const onError = (error: Error) => (tlsFault ??= handshakeFault(error, peerLeaf(socket) !== undefined))
  socket.once('connect', () => (isConnected = true))
  // At `_tlsError`, the socket still has the server's certificate.
  socket.prependOnceListener('_tlsError', onError).once('error', onError)
  const isTrusted = () => {
    const leaf = isPinned && peerLeaf(socket)
    return (leaf && isPinned(leaf)) || socket.authorized
  }
  const dialed = await settle<Socket>(socket, 'secureConnect', Math.max(1, endsMs - performance.now()), () => {
    if (!isTrusted()) {
      tlsFault = certificateFault(socket, tls)
      return { ...refused, cause: String(socket.authorizationError) }
    }
    // A server with TLS 1.2 can renegotiate with another certificate.
    socket.on('secure', () => isTrusted() || socket.destroy())
    return { ok: true, stream: useSharedBuffer(socket) }
  })
  return dialed.ok || !isConnected ? dialed : { ...dialed, tlsFault: tlsFault ?? handshakeFault({ message: 'no response' }) }
}

/** Returns undefined if Node throws while opening the socket. It does so for an invalid port, which a peer may have sent. */
export function tryOpen<S extends Socket>(open: () => S): S | undefined {
  try {
    return unrefInApp(open())
  } catch {
    return undefined
  }
}

/** Waits for `event`, which `check` turns into the outcome, or for a failure. */
export function settle<S extends Socket>(socket: S, event: string, timeoutMs: number, check: () => Dialed<S>): Promise<Dialed<S>> {
  return new Promise(resolve => {
    let settled = false
    const startedAt = performance.now()
    let connectMs: number | undefined
    if (event !== 'connect') socket.once('connect', () => (connectMs = performance.now() - startedAt))
    const finish = (outcome: Dialed<S>) => {
      if (settled) return
      settled = true
      clearTimeout(timer)
      socket.off('close', onClose)
      if (outcome.ok) socket.off('error', onError)
      else socket.destroy()
      resolve(outcome)
    }
    const onError = (error: NodeJS.ErrnoException) => finish({ ...refused, cause: error.code })
    const onClose = () => finish(refused)
    const timer = setTimeout(() => finish(socket.connecting ? timedOut : { ...timedOut, wasAccepted: true }), timerDelay(timeoutMs))
    socket.once(event, () => {
      const outcome = check()
      // Without a listener, an error before the caller adds its own would be thrown.
      if (outcome.ok) socket.on('error', () => {})
      if (outcome.ok) outcome.connectMs ??= connectMs ?? performance.now() - startedAt
      finish(outcome)
    })
    socket.on('error', onError)
    socket.once('close', onClose)
  })
}
