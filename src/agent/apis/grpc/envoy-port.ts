/**
 * A gRPC port for Envoys, on the addresses of the HTTP API. This is the plaintext port, which on a server also serves peers, or the TLS
 * port of a client agent.
 */
import { createServer, type Server as TcpServer } from 'node:net'
import { peerStreamService } from '../../../wire/peering/peer-stream.ts'
import { GrpcPort, listen, type EnvoyCertificates, type PeerHandlers, type ServeEnvoy } from './port.ts'

export interface EnvoyPortOptions {
  /** The addresses to listen on. All use the same port; 0 picks a free one. */
  addresses: readonly { host: string; port: number }[]
  certificates?: EnvoyCertificates | undefined
  peerings?: PeerHandlers | undefined
  serveEnvoy: ServeEnvoy
}

export async function startEnvoyPort(options: EnvoyPortOptions): Promise<{ port: number; close(): Promise<void> }> {
  const { addresses, certificates, peerings } = options
  const grpc = new GrpcPort(peerings)
  grpc.serveEnvoys(options.serveEnvoy)
  if (peerings) grpc.server.addService(peerStreamService, { ...peerings.handlers })
  const tls = certificates && grpc.withTls(certificates.context())
  certificates?.onChange(() => tls!.setSecureContext(certificates.context()))
  let port: number | undefined
  try {
    for (const address of addresses) {
      const server: TcpServer = grpc.follow(
        createServer({ noDelay: true }, socket => (tls ? tls.emit('connection', socket) : grpc.serve(socket))),
      )
      port = await listen(server, address.host, port ?? address.port, tls ? 'gRPC with TLS' : 'gRPC')
    }
  } catch (error) {
    await grpc.close()
    throw error
  }
  return { port: port!, close: () => grpc.close() }
}
