/**
 * Opens one mTLS connection to an upstream. It is returned only after the identity of the server was checked: its certificate chain against
 * the roots of the upstream, and its SPIFFE ID against the allowed IDs, byte for byte.
 */
import type { X509Certificate } from 'node:crypto'
import type { ConnectionOptions, SecureContext, TLSSocket } from 'node:tls'
import { connectTls } from '../../lib/tls/connect-tls.ts'
import { refused, settle, type DialFailure, type Dialed, dialTcp, tryOpen } from '../../lib/dial/connect.ts'
import { dialer } from '../../lib/dial/dialer.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import { useSharedBuffer, socketOptions } from '../../lib/node-internals/socket-reads.ts'
import { authenticatePeer, knownChain } from '../identity/peer-chain.ts'
import { dateFault, type PeerIdentity, type RootsOf } from '../identity/peer-identity.ts'

const wrongIdentity: DialFailure = { ok: false, reason: 'identity', reset: 'remote connection failure' }

/** How an upstream is reached, and which servers are accepted. */
export interface TlsTarget {
  sni: string
  trustDomain: string
  spiffeIds: Pick<ReadonlySet<string>, 'has'>
  roots: readonly X509Certificate[]
  context: () => SecureContext
  isOfPeer?: boolean
  /** The endpoints are a peer's gateways, not local ones, so the egress proxy applies. */
  leavesCluster?: boolean
}

export async function dialTls(
  endpoint: { address: string; port: number },
  target: TlsTarget,
  alpn: readonly string[],
  timeoutMs: number,
): Promise<Dialed<TLSSocket>> {
  const { address, port } = endpoint
  const { leavesCluster } = target
  const startedAt = performance.now()
  const tcp = dialer.isSingleAttempt(address, port, leavesCluster) ? undefined : await dialTcp({ address, port, leavesCluster }, timeoutMs)
  if (tcp?.ok === false) return tcp
  const options: ConnectionOptions & { allowHalfOpen: boolean } = {
    host: address,
    port,
    socket: tcp?.stream,
    servername: target.sni,
    ALPNProtocols: [...alpn],
    ...socketOptions,
    rejectUnauthorized: true,
    // Leaves carry no host name; `serverIdentity` checks the URI.
    checkServerIdentity: () => undefined,
  }
  const socket = tryOpen(() => connectTls({ ...options, secureContext: target.context() }))
  if (!socket) {
    tcp?.stream.destroy()
    return refused
  }
  socket.setNoDelay(true)
  if (!tcp) keepAlive(socket, target.isOfPeer || leavesCluster)
  let wasConnected = tcp !== undefined
  socket.once('connect', () => (wasConnected = true))
  let identity: PeerIdentity | undefined
  // Node destroys a socket whose certificate it rejects, and the certificate with it. Read it first, for the log.
  socket.prependOnceListener('secure', () => {
    identity = serverIdentity(socket, target)
    // Saves work: Node would now copy the chain and follow it through the roots of a peer, only to pass it to `checkServerIdentity`.
    Object.assign(socket, { getPeerCertificate: () => ({}) })
  })
  const leftMs = tcp ? Math.max(1, Math.round(startedAt + timeoutMs - performance.now())) : timeoutMs
  const dialled = await settle(socket, 'secureConnect', leftMs, () => {
    // Node has recorded OpenSSL's verdict only now. With it, a chain that was rejected before and has been repaired is read again.
    identity ??= serverIdentity(socket, target)
    if (identity === undefined) return wrongIdentity
    return { ok: true, stream: useSharedBuffer(socket), connectMs: tcp?.connectMs }
  })
  if (dialled.ok) return dialled
  if (dialled.reason === 'timeout') return { ...dialled, wasConnected }
  return { ...dialled, wasConnected, dateFault: dateFault(knownChain(socket), target.roots, Date.now()) }
}

/** The identity of the server; undefined if the upstream does not accept it. Checked again when the plan changes. */
export function serverIdentity(
  socket: TLSSocket,
  target: Pick<TlsTarget, 'trustDomain' | 'spiffeIds' | 'roots'>,
): PeerIdentity | undefined {
  const made = authenticatePeer(socket, (_, domain) => serverRoots(domain, target))
  return made.ok && target.spiffeIds.has(made.tlsPeer.uri) ? made.tlsPeer : undefined
}

/** The partition is ignored here, because the accepted SPIFFE IDs include it. */
export function serverRoots(trustDomain: string, target: Pick<TlsTarget, 'trustDomain' | 'roots'>): ReturnType<RootsOf> {
  return trustDomain === target.trustDomain ? target.roots : undefined
}
