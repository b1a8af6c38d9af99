/**
 * The gRPC server for peering streams of other clusters. TLS is terminated by node:tls and the sockets are handed to grpc-js, so that a
 * renewed certificate applies to the next handshake while streams continue, and so that clients are served with and without ALPN (Consul
 * offers h2, older clients nothing). No client certificate is requested.
 */
import { createServer as createTcpServer } from 'node:net'
import { createSecureContext, type SecureContext, type TlsOptions } from 'node:tls'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { defaultTlsRules, ruleOptions, type TlsRules } from '../../lib/tls-suites.ts'
import { isPeeringServerName } from '../../../mesh/names/sni.ts'
import { peerStreamService } from '../../../wire/peering/peer-stream.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { keepCertificateFresh, type ServerCertificate } from '../../identity/ca/fresh-certificate.ts'
import { GrpcPort, listen, type EnvoyCertificates, type PeerHandlers, type ServeEnvoy } from './port.ts'

export interface GrpcServerOptions {
  address: string
  /** The port to listen on; 0 picks a free one. */
  port: number
  /** Further addresses with the same port. */
  more?: readonly string[]
  /** The allowed TLS versions and ciphers. Default: TLS 1.2 and 1.3 without weak ciphers. */
  rules?: TlsRules
  ca: Pick<CertificateAuthority, 'issueServerCertificate' | 'onRootsChanged'>
  peerings: PeerHandlers
  logger: Logger
  clock?: Clock
}

export interface GrpcServer {
  port: number
  /** Also serves xDS on this port. Without `certificates`, Envoys get the same certificate as peers, from the cluster's CA. */
  serveEnvoys(serve: ServeEnvoy, certificates: EnvoyCertificates | undefined): void
  close(): Promise<void>
}

export async function startGrpcServer(options: GrpcServerOptions): Promise<GrpcServer> {
  const { address, port, more = [], rules = defaultTlsRules, ca, peerings, logger, clock = systemClock } = options
  const grpc = new GrpcPort(peerings)
  grpc.server.addService(peerStreamService, { ...peerings.handlers })

  const first = await ca.issueServerCertificate()
  const contextOf = ({ certPem, privateKeyPem }: ServerCertificate) => ({
    ...ruleOptions(rules),
    key: privateKeyPem,
    cert: certPem,
    ca: [],
  })
  let ofPeers = contextOf(first)
  /** Made from `ofPeers` by the first handshake that needs it. */
  let peerContext: SecureContext | undefined
  let ofEnvoys: EnvoyCertificates | undefined
  // A peer sends the server name from its peering token as SNI, and an Envoy sends none.
  const SNICallback: TlsOptions['SNICallback'] = (name, done) =>
    done(null, ofEnvoys && isPeeringServerName(name) ? (peerContext ??= createSecureContext(ofPeers)) : undefined)
  const tls = grpc.withTls({ ...ofPeers, SNICallback })
  const renew = () => tls.setSecureContext({ ca: [], ...(ofEnvoys?.context() ?? ofPeers) })
  tls.on('tlsClientError', error => logger.debug({ error: messageOf(error) }, 'grpc handshake failed'))
  const rotation = keepCertificateFresh(first, {
    ca,
    issue: () => ca.issueServerCertificate(),
    use(next) {
      ofPeers = contextOf(next)
      peerContext = undefined
      renew()
    },
    server: 'gRPC',
    clock,
    logger,
  })

  const close = () => {
    rotation.close()
    return grpc.close()
  }
  try {
    const boundPort = await listen(grpc.follow(tls), address, port, 'gRPC with TLS')
    for (const host of more)
      await listen(grpc.follow(createTcpServer(socket => tls.emit('connection', socket))), host, boundPort, 'gRPC with TLS')
    logger.debug({ address, port: boundPort }, 'gRPC server is listening')
    return {
      port: boundPort,
      close,
      serveEnvoys(serve, certificates) {
        grpc.serveEnvoys(serve)
        if (certificates === undefined) return
        ofEnvoys = certificates
        certificates.onChange(renew)
        renew()
      },
    }
  } catch (error) {
    // Open sockets would keep the process alive.
    await close()
    throw error
  }
}
