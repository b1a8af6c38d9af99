/** Starts the servers of an agent for DNS, HTTP and Envoys, and applies a reloaded configuration to them. */
import type { Clock } from '../lib/clock.ts'
import type { Closing } from '../lib/closing.ts'
import type { Logger } from '../lib/log.ts'
import type { ListenerAuthority } from './client/node-authority.ts'
import type { AgentConfig } from './config/load.ts'
import type { DnsServer } from './dns/server.ts'
import type { DnsSettings } from './dns/listener.ts'
import type { PlaintextOptions } from './grpc/plaintext.ts'
import { startHttpApi, type HttpApi } from './http-api.ts'
import type { AgentParts } from './http/parts.ts'
import type { RelayRequest } from './http/server.ts'
import { resolveRecursors } from './recursor-names.ts'

export interface ListenerOptions {
  parts: AgentParts
  ca: ListenerAuthority
  relay?: RelayRequest
  peerings?: PlaintextOptions['peerings']
  startDns: (listener: { address: string; port: number; config: DnsSettings }) => Promise<DnsServer>
  logger: Logger
  clock: Clock | undefined
}

export interface Listeners {
  api: HttpApi
  dnsPort: number | undefined
  /** If it throws, nothing has changed. */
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
      dnsPort = closing.keep(server, each => each.close()).port
      dnsServers.push(server)
    }
    parts.config.ports.dns = dnsPort
  }
  const api = await startHttpApi(config, options, closing)
  const { grpc } = config.listeners
  if (grpc) {
    const serveEnvoy: PlaintextOptions['serveEnvoy'] = async (call, isDelta) => {
      const { EnvoyStream } = await import('./xds/envoy-stream.ts')
      void new EnvoyStream(call, { isDelta, serveApi: api.serve, logger })
    }
    const { startPlaintextGrpc } = await import('./grpc/plaintext.ts')
    const server = await startPlaintextGrpc({
      addresses: [grpc, ...config.moreListeners.grpc],
      peerings: options.peerings,
      serveEnvoy,
      logger,
    })
    parts.config.ports.grpc = closing.keep(server, each => each.close()).port
  }
  return {
    api,
    dnsPort,
    async reload(next) {
      // First, because it throws if a certificate cannot be used.
      await api.reload(next)
      const recursors = await resolveRecursors(next.recursors, logger)
      for (const server of dnsServers) server.reload({ recursors, dnsConfig: next.dnsConfig })
    },
  }
}
