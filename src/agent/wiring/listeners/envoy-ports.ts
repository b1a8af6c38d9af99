/**
 * Opens the ports on which an agent serves xDS to Envoys. A server's gRPC TLS port also serves its peers. Other clusters can therefore
 * reach that port, and through a mesh gateway they look like local programs. So that port serves Envoys only while the ACLs deny by
 * default.
 */
import type { Closing } from '../../../lib/closing.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { AgentConfig } from '../../config/load.ts'
import { startEnvoyPort } from '../../apis/grpc/envoy-port.ts'
import { endCall, type ServeEnvoy } from '../../apis/grpc/port.ts'
import { openCertificates, type HttpApi } from './http-api.ts'
import type { ListenerOptions } from './listeners.ts'
import { envoyMetrics } from '../../apis/xds/metrics.ts'

const needsAcls =
  'a server serves Envoys at ports.grpc_tls only while its ACLs deny by default, because peers reach that port, too; use ports.grpc, or turn them on ("isthmus acl mode")'

export async function startEnvoyPorts(config: AgentConfig, options: ListenerOptions, api: HttpApi, closing: Closing): Promise<void> {
  const { parts, ca, peerings, peerPort, logger, clock } = options
  const { listeners, moreListeners, tls } = config
  const metrics = envoyMetrics(parts.metrics)
  const serveWhile =
    (isOpen: () => boolean): ServeEnvoy =>
    (call, isDelta) => {
      const refusal = () => (isOpen() ? undefined : needsAcls)
      const closed = refusal()
      if (closed !== undefined) return endCall(call, 'PERMISSION_DENIED', closed)
      import('../../apis/xds/envoy-stream.ts')
        .then(({ EnvoyStream }) => new EnvoyStream(call, { isDelta, serveApi: api.serve, refusal, metrics, logger }))
        .catch((error: unknown) => {
          logger.error({ error: messageOf(error) }, 'cannot serve an Envoy')
          endCall(call, 'INTERNAL', messageOf(error))
        })
    }
  const serveEnvoy = serveWhile(() => true)
  const keep = (port: { port: number; close(): Promise<void> }) => closing.keep(port).port
  if (listeners.grpc)
    parts.config.ports.grpc = keep(await startEnvoyPort({ addresses: [listeners.grpc, ...moreListeners.grpc], peerings, serveEnvoy }))
  if (listeners.grpcTls === undefined) return

  const open = async (pair: typeof tls.envoys) => {
    const settings = { ...tls.grpc, pair, authorities: undefined, verifyIncoming: false }
    return closing.keep(await openCertificates(config, settings, ca, logger, clock))
  }
  const unusable = (error: unknown): undefined => {
    logger.warn({ error: messageOf(error) }, 'cannot use the files of tls.grpc; Envoys get a certificate of the cluster')
  }
  const ofFiles = tls.envoys && (await open(tls.envoys).catch(unusable))
  if (peerPort)
    return peerPort.serveEnvoys(
      serveWhile(() => parts.resolver.deniesByDefault),
      ofFiles,
    )
  const addresses = [listeners.grpcTls, ...moreListeners.grpcTls]
  parts.config.ports.grpcTls = keep(await startEnvoyPort({ addresses, certificates: ofFiles ?? (await open(undefined)), serveEnvoy }))
}
