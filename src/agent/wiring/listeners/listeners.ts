/** Starts the servers of an agent for DNS, HTTP and Envoys, and applies a reloaded configuration to them. */
import type { Clock } from '../../../lib/clock.ts'
import type { Closing } from '../../../lib/closing.ts'
import type { Logger } from '../../../lib/log.ts'
import type { ListenerAuthority } from '../../client/link/node-authority.ts'
import type { AgentConfig } from '../../config/load.ts'
import type { DnsServer } from '../../mesh/dns/server.ts'
import type { DnsSettings } from '../../mesh/dns/listener.ts'
import type { PeerHandlers } from '../../apis/grpc/port.ts'
import type { GrpcServer } from '../../apis/grpc/server.ts'
import { startHttpApi, type HttpApi } from './http-api.ts'
import type { RelayRequest } from '../../apis/http/server.ts'
import type { LocalParts } from '../../apis/http/parts.ts'
import { resolveRecursors } from './recursor-names.ts'

export interface ListenerOptions {
  parts: LocalParts
  ca: ListenerAuthority
  relay?: RelayRequest
  dnsNames?: readonly string[]
  peerings?: PeerHandlers | undefined
  /** A server's gRPC port with TLS, which peers and Envoys share. */
  peerPort?: GrpcServer | undefined
  startDns: (listener: { address: string; port: number; config: DnsSettings }) => Promise<DnsServer>
  logger: Logger
  clock: Clock | undefined
}

export interface Listeners {
  api: HttpApi
  dnsPort: number | undefined
  /** Applies a reloaded configuration. If this throws, nothing has changed. */
  reload(next: AgentConfig): Promise<void>
}

export async function startListeners(config: AgentConfig, options: ListenerOptions, closing: Closing): Promise<Listeners> {
  const { parts, startDns, logger } = options
  const { dns } = config.listeners
  const dnsServers: DnsServer[] = []
  let dnsPort: number | undefined
  if (dns) {
    const settings = { ...config, recursors: await resolveRecursors(config.recursors, logger) }
    for (const { host, port } of [dns, ...config.moreListeners.dns]) {
      const server = await startDns({ address: host, port: dnsPort ?? port, config: settings })
      dnsPort = closing.keep(server).port
      dnsServers.push(server)
    }
    parts.config.ports.dns = dnsPort
  }
  const api = await startHttpApi(config, options, closing)
  if (config.listeners.grpc ?? config.listeners.grpcTls) {
    const { startEnvoyPorts } = await import('./envoy-ports.ts')
    await startEnvoyPorts(config, options, api, closing)
  }
  return {
    api,
    dnsPort,
    async reload(next) {
      // Reload the API first, because that throws if a certificate cannot be used.
      await api.reload(next)
      const recursors = await resolveRecursors(next.recursors, logger)
      for (const server of dnsServers) server.reload({ recursors, dnsConfig: next.dnsConfig })
    },
  }
}
