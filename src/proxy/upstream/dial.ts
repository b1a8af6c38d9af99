/**
 * Opens one connection: plain to the app and to gateway endpoints, mTLS to upstreams. One timeout covers the whole attempt, and a failed attempt closes
 * its socket. A TLS connection is returned only after the identity of the server was checked: its chain against the roots of the upstream, and its URI
 * against the allowed ones, byte for byte.
 */
import type { X509Certificate } from 'node:crypto'
import { connect as connectTcp, type Socket } from 'node:net'
import { connect as connectTls, type ConnectionOptions, type SecureContext, type TLSSocket } from 'node:tls'
import { connectByName } from '../../lib/connect-by-name.ts'
import { timerDelay } from '../../lib/duration.ts'
import { ownHandle } from '../../lib/own-handles.ts'
import { keepAlive } from '../io/keep-alive.ts'
import { useSharedBuffer, socketOptions } from '../sockets/socket-reads.ts'
import { dateFault, authenticate, presentedChain, type DateFault, type PeerIdentity } from '../identity/peer-identity.ts'

export type Dialed<S> = DialSuccess<S> | DialFailure
interface DialSuccess<S> {
  ok: true
  stream: S
  /** Duration of the TCP handshake, without name resolution: an estimate of the round-trip time. */
  connectMs?: number | undefined
}
export interface DialFailure {
  ok: false
  reason: 'refused' | 'timeout' | 'identity'
  /** Envoy's text for the response to the app. */
  reset: 'remote connection failure' | 'connection timeout'
  /** The error code of the system, such as `ECONNREFUSED`. */
  cause?: string | undefined
  /** The other end accepted the connection, and then did not finish the handshake in time. */
  wasAccepted?: boolean
  /** Set if the server's certificate is refused for its dates. */
  dateFault?: DateFault | undefined
}

const refused: DialFailure = { ok: false, reason: 'refused', reset: 'remote connection failure' }
const timedOut: DialFailure = { ok: false, reason: 'timeout', reset: 'connection timeout' }
const wrongIdentity: DialFailure = { ok: false, reason: 'identity', reset: 'remote connection failure' }

export interface PlainTarget {
  address: string
  port: number
  socketPath?: string | undefined
}

/** `onSocket` gets the socket before it is connected. */
export function dialPlain(target: PlainTarget, timeoutMs: number, onSocket?: (socket: Socket) => void): Promise<Dialed<Socket>> {
  const options = target.socketPath ? { path: target.socketPath } : { host: target.address, port: target.port }
  const socket = tryOpen(() => useSharedBuffer(connectTcp({ ...options, ...socketOptions, ...connectByName })))
  if (socket) onSocket?.(socket)
  return socket ? settle(socket, 'connect', timeoutMs, () => ({ ok: true, stream: socket })) : Promise.resolve(refused)
}

/** TLS to a server outside the mesh, whose certificate Node verifies by these options. */
export function dialPublicTls({ address, port }: PlainTarget, timeoutMs: number, tls: ConnectionOptions): Promise<Dialed<Socket>> {
  const socket = tryOpen(() => connectTls({ host: address, port, ...socketOptions, ...tls, rejectUnauthorized: true }))
  if (!socket) return Promise.resolve(refused)
  socket.setNoDelay(true)
  return settle<Socket>(socket, 'secureConnect', timeoutMs, () => ({ ok: true, stream: useSharedBuffer(socket) }))
}

/** How an upstream is reached, and which servers are accepted. */
export interface TlsTarget {
  sni: string
  trustDomain: string
  spiffeIds: Pick<ReadonlySet<string>, 'has'>
  roots: readonly X509Certificate[]
  context: SecureContext
  isOfPeer?: boolean
}

export async function dialTls(
  endpoint: { address: string; port: number },
  target: TlsTarget,
  alpn: readonly string[],
  timeoutMs: number,
): Promise<Dialed<TLSSocket>> {
  const options: ConnectionOptions & { allowHalfOpen: boolean } = {
    host: endpoint.address,
    port: endpoint.port,
    servername: target.sni,
    secureContext: target.context,
    ALPNProtocols: [...alpn],
    ...socketOptions,
    ...connectByName,
    rejectUnauthorized: true,
    // Leaves carry no host name; `serverIdentity` checks the URI.
    checkServerIdentity: () => undefined,
  }
  const socket = tryOpen(() => connectTls(options))
  if (!socket) return refused
  socket.setNoDelay(true)
  keepAlive(socket, target.isOfPeer)
  // Node destroys a socket whose certificate it rejects, and the certificate with it. Read it first, for the log.
  socket.prependOnceListener('secure', () => presentedChain(socket))
  const dialled = await settle(socket, 'secureConnect', timeoutMs, () => {
    if (serverIdentity(socket, target) === undefined) return wrongIdentity
    return { ok: true, stream: useSharedBuffer(socket) }
  })
  if (dialled.ok || dialled.reason === 'timeout') return dialled
  return { ...dialled, dateFault: dateFault(presentedChain(socket), target.roots, Date.now()) }
}

/** The identity of the server; undefined if the upstream does not accept it. Checked again when the plan changes. */
export function serverIdentity(
  socket: TLSSocket,
  target: Pick<TlsTarget, 'trustDomain' | 'spiffeIds' | 'roots'>,
): PeerIdentity | undefined {
  // The accepted ids name the partition.
  const made = authenticate(presentedChain(socket), (_, domain) => (domain === target.trustDomain ? target.roots : undefined), Date.now())
  return made.ok && target.spiffeIds.has(made.tlsPeer.uri) ? made.tlsPeer : undefined
}

/** Undefined if Node throws, as it does for an invalid port: endpoints come from peers. */
function tryOpen<S extends Socket>(open: () => S): S | undefined {
  try {
    return ownHandle(open())
  } catch {
    return undefined
  }
}

/** Waits for `event`, which `check` turns into the outcome, or for a failure. */
function settle<S extends Socket>(socket: S, event: string, timeoutMs: number, check: () => Dialed<S>): Promise<Dialed<S>> {
  return new Promise(resolve => {
    let settled = false
    let startedAt = performance.now()
    let connectMs: number | undefined
    socket.on('connectionAttempt', () => (startedAt = performance.now()))
    socket.once('connect', () => (connectMs = performance.now() - startedAt))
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
      finish(outcome.ok ? { ...outcome, connectMs } : outcome)
    })
    socket.on('error', onError)
    socket.once('close', onClose)
  })
}
