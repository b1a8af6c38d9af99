/**
 * The gRPC port without TLS, at the addresses of the HTTP API. It serves Envoys, and at a server also peers. The port with TLS serves no Envoys: other clusters
 * reach it, and through a mesh gateway they look like a program of this host.
 */
import { createServer, type Server as TcpServer } from 'node:net'
import { status } from '@grpc/grpc-js'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { discoveryService, type DiscoveryCall } from '../../wire/envoy/service.ts'
import { peerStreamService } from '../../wire/peer-stream.ts'
import { GrpcPort, listen, type PeerHandlers } from './port.ts'

export interface PlaintextOptions {
  /** They have the same port; 0 picks a free one. */
  addresses: readonly { host: string; port: number }[]
  peerings?: PeerHandlers | undefined
  serveEnvoy(call: DiscoveryCall, isDelta: boolean): Promise<void>
  logger: Logger
}

export async function startPlaintextGrpc(options: PlaintextOptions): Promise<{ port: number; close(): Promise<void> }> {
  const { addresses, peerings, logger } = options
  const grpc = new GrpcPort(peerings)
  const serve = (isDelta: boolean) => (call: DiscoveryCall) =>
    options.serveEnvoy(call, isDelta).catch((error: unknown) => {
      logger.error({ error: messageOf(error) }, 'cannot serve an Envoy')
      call.emit('error', { code: status.INTERNAL, details: messageOf(error) })
    })
  grpc.server.addService(discoveryService, { delta: serve(true), whole: serve(false) })
  if (peerings) grpc.server.addService(peerStreamService, { ...peerings.handlers })
  let port: number | undefined
  try {
    for (const address of addresses) {
      const server: TcpServer = grpc.follow(createServer({ noDelay: true }, socket => grpc.serve(socket)))
      port = await listen(server, address.host, port ?? address.port, 'grpc')
    }
  } catch (error) {
    await grpc.close()
    throw error
  }
  return { port: port!, close: () => grpc.close() }
}
