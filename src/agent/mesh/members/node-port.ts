/**
 * The port for client agents (wire/node-link): TLS 1.3 with a client certificate, and HTTP/2. A caller without a certificate of this
 * cluster can only ask to join. What a node may do depends only on its certificate. Other servers of the cluster open tunnels to the HTTP
 * API. This file has the listener and its certificate; node-sessions.ts has the connections, and node-streams.ts the requests.
 */
import { once } from 'node:events'
import { createServer as createHttp2Server } from 'node:http2'
import type { AddressInfo } from 'node:net'
import {
  createSecureContext,
  createServer as createTlsServer,
  type Server as TlsServer,
  type SecureContextOptions,
  type TLSSocket,
} from 'node:tls'
import { messageOf } from '../../../lib/errors.ts'
import { trustIntermediates, trustOnly } from '../../../lib/tls/tls-trust.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { nodeProtocol } from '../../../wire/cluster/node-link.ts'
import { listenError } from '../../lib/listen-error.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { keepCertificateFresh, type ServerCertificate } from '../../identity/ca/fresh-certificate.ts'
import { OpenSockets } from '../../lib/open-sockets.ts'
import { ruleOptions } from '../../lib/tls-suites.ts'
import type { NodeHandlers } from './node-callers.ts'
import { nodePortLimits } from './node-port-limits.ts'
import { NodeSessions, type NodeSessionsOptions } from './node-sessions.ts'
import { UnauthenticatedConnections } from './unauthenticated-connections.ts'

export interface NodePortOptions extends NodeSessionsOptions {
  host: string
  port: number
  ca: Pick<CertificateAuthority, 'issueServerCertificate' | 'onRootsChanged' | 'roots' | 'trustDomain'> &
    Partial<Pick<CertificateAuthority, 'droppedRoots'>>
  /**
   * Returns the server certificate that the operator configured, for agents that verify the server with `ca_file`. Called for each such
   * agent.
   */
  ownCertificate?: () => { cert: string; key: string } | undefined
  /** Default: `nodePortLimits.unauthenticated`. */
  maxUnauthenticated?: number
}

export interface NodePort {
  port: number
  /** Closes the connections of a node, whose agent must then reconnect. */
  disconnect(id: string, partition?: string): void
  /** Closes the connections of all nodes of a partition, and sends their agents the reason. */
  dismiss(partition: NodeHandlers, reason: string): void
  /** Closes the connections of all nodes, and refuses new ones until it is called without a reason. Connections of other servers stay open. */
  refuse(reason: string | undefined): void
  /** Prepares for a burst of connections from the nodes of a server that has stopped. */
  expectRush(): void
  close(): Promise<void>
}

export async function startNodePort(options: NodePortOptions): Promise<NodePort> {
  const { ca, clock, logger, maxUnauthenticated = nodePortLimits.unauthenticated } = options
  const first = await ca.issueServerCertificate()
  let current: ServerCertificate = first
  const context = () => ({
    ...ruleOptions({ minVersion: 'TLSv1.3', cipherSuites: [] }),
    key: current.privateKeyPem,
    cert: current.certPem,
    ...trustOnly(ca.roots().value.roots.map(root => root.rootCert)),
  })
  const unauthenticated = new UnauthenticatedConnections(maxUnauthenticated)
  const sessions = new NodeSessions(options, unauthenticated)
  const tls = createListener(options, context)
  tls.maxConnections = sessions.maxAgents + maxUnauthenticated
  const http2 = createHttp2Server({
    maxSessionMemory: 64,
    maxOutstandingPings: 100,
    settings: { maxConcurrentStreams: nodePortLimits.streams, initialWindowSize: nodePortLimits.windowBytes },
  })
  const sockets = new OpenSockets()
  sockets.follow(tls)
  tls.on('connection', socket => {
    socket.on('error', () => socket.destroy())
    unauthenticated.add(socket)
  })
  tls.on('tlsClientError', error => logger.debug({ error: messageOf(error) }, 'the handshake with an agent failed'))
  tls.on('secureConnection', (socket: TLSSocket) => {
    socket.on('error', () => socket.destroy())
    if (socket.alpnProtocol !== nodeProtocol) return void socket.destroy()
    socket.setNoDelay(true)
    http2.once('session', session => sessions.accept(session, socket))
    http2.emit('connection', socket)
  })
  http2.on('sessionError', error => logger.debug({ error: messageOf(error) }, 'the connection of an agent failed'))

  let { droppedRoots } = ca
  const rotation = keepCertificateFresh(first, {
    ca,
    issue: () => ca.issueServerCertificate(),
    use: next => {
      current = next
      tls.setSecureContext(context())
      trustIntermediates(tls)
      if (ca.droppedRoots === droppedRoots) return
      droppedRoots = ca.droppedRoots
      // Whoever has a dropped root's key may have forged the certificate of any open connection, so close them all. Wait first, because
      // agents need their connections to renew their certificates.
      sessions.closeCurrentAfter(nodePortLimits.droppedRootGraceMs)
    },
    server: 'node',
    clock,
    logger,
  })
  const close = async () => {
    rotation.close()
    const closed = new Promise(resolve => tls.close(resolve))
    sessions.close()
    sockets.destroy()
    http2.close()
    await closed
  }
  tls.listen(options.port, options.host)
  try {
    await once(tls, 'listening')
  } catch (error) {
    rotation.close()
    sessions.close()
    throw listenError('agents of other hosts', `${options.host}:${options.port}`, error)
  }
  return {
    port: (tls.address() as AddressInfo).port,
    disconnect: (id, partition = defaultPartition) => sessions.disconnect(id, partition),
    dismiss: (partition, reason) => sessions.dismiss(partition, reason),
    expectRush: () => sessions.expectRush(),
    refuse: reason => sessions.refuse(reason),
    close,
  }
}

/** `context` returns the current certificate of the server, and the roots that verify clients. */
function createListener(options: NodePortOptions, context: () => SecureContextOptions): TlsServer {
  const { ca, logger } = options
  const tls = createTlsServer({
    ...context(),
    ALPNProtocols: [nodeProtocol],
    handshakeTimeout: nodePortLimits.handshakeTimeoutMs,
    requestCert: true,
    // An agent without a certificate may ask to join.
    rejectUnauthorized: false,
    SNICallback: (name, done) => {
      // An agent that has joined sends an SNI name in the cluster's trust domain, and gets the certificate from the cluster's CA.
      try {
        const own = name.endsWith(`.${ca.trustDomain}`) ? undefined : options.ownCertificate?.()
        // Include `context()` for its CA roots: the context that SNI selects also verifies the client.
        done(null, own && createSecureContext({ ...context(), ...own }))
      } catch (error) {
        logger.error(
          { error: messageOf(error) },
          'the certificate of tls.internal_rpc or tls.defaults cannot be used; agents that join by ca_file are refused',
        )
        done(error as Error)
      }
    },
  })
  trustIntermediates(tls)
  return tls
}
