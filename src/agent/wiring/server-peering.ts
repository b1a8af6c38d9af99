/** Wires a server's peerings. */
import { hostPort } from '../../lib/net/address.ts'
import { Closing } from '../../lib/closing.ts'
import { CertificateAuthority } from '../identity/ca/authority.ts'
import type { AgentConfig } from '../config/load.ts'
import { startGrpcServer, type GrpcServer } from '../apis/grpc/server.ts'
import { Peerings, type PeeringsOptions } from '../mesh/peering/peerings.ts'

/** Creates the peerings and the gRPC server for other clusters. New peering tokens contain its port once it is listening. */
export async function openPeering(
  config: AgentConfig,
  parts: Omit<PeeringsOptions, 'addresses' | 'locality' | 'enabled' | 'allowPlaintext' | 'ca'> & { ca: CertificateAuthority },
  closing: Closing,
): Promise<{ peerings: Peerings; peerPort: GrpcServer | undefined }> {
  let peerPort: GrpcServer | undefined
  const { moreListeners } = config
  const { grpcTls } = config.listeners
  const peerings = new Peerings({
    ...parts,
    locality: config.locality,
    addresses: () => (peerPort === undefined ? [] : [hostPort(config.advertiseAddrWan, peerPort.port)]),
    enabled: { peering: config.peering.enabled, connect: config.connect.enabled, grpcTls: grpcTls !== undefined },
    allowPlaintext: config.peering.allowPlaintext,
  })
  closing.keep(peerings)
  if (grpcTls) {
    const { ca, logger, clock } = parts
    const server = await startGrpcServer({
      address: grpcTls.host,
      port: grpcTls.port,
      more: moreListeners.grpcTls.map(({ host }) => host),
      rules: config.tls.grpc,
      ca,
      peerings,
      logger,
      clock,
    })
    peerPort = closing.keep(server)
  }
  return { peerings, peerPort }
}
