/**
 * The public API: the functions for a program that embeds isthmus, and every type that their signatures name. Everything else may change
 * without notice.
 */
import { createLogger, type Logger } from './lib/log.ts'
import * as gateways from './proxy/mesh-gateway.ts'
import * as sidecars from './proxy/sidecar.ts'

export { startAgent, type Agent, type AgentOptions } from './agent/agent.ts'
export type { ConfigFormat } from './lib/text/document-format.ts'
export type { HostNetwork } from './lib/net/host-network.ts'
export { loadConfig, type AgentConfig, type ConfigSources } from './agent/config/load.ts'
export type { AgentSettings } from './agent/config/schema.ts'
export type { AgentAddress } from './lib/net/agent-address.ts'
export type { ClientTls } from './lib/tls/client-tls.ts'
export type { Clock, Timer } from './lib/clock.ts'
export { MeshError, type ErrorCode } from './lib/errors.ts'
export { createLogger, silentLogger, type Logger, type LogOptions } from './lib/log.ts'
export type { AdminSource } from './proxy/admin.ts'
export type { GatewayLimits } from './proxy/gateway/gateway.ts'
export type { Http1Limits } from './proxy/http1/limits.ts'
export type { Http2Limits } from './proxy/http2/limits.ts'
export type { GatewayProxyOptions, RunningGateway } from './proxy/mesh-gateway.ts'
export type { ProxyOptions, RunningProxy } from './proxy/proxy-base.ts'
export type { RunningSidecar, SidecarOptions } from './proxy/sidecar.ts'
export type { SocketSource } from './proxy/sockets/listening-sockets.ts'

/** Starts a sidecar in this process. Without `logger`, the sidecar logs to standard error. */
export function startSidecar(options: Omit<sidecars.SidecarOptions, 'logger'> & { logger?: Logger }): Promise<sidecars.RunningSidecar> {
  return sidecars.startSidecar({ ...options, logger: options.logger ?? createLogger() })
}

/** Starts a mesh gateway in this process. Without `logger`, the gateway logs to standard error. */
export function startGateway(
  options: Omit<gateways.GatewayProxyOptions, 'logger'> & { logger?: Logger },
): Promise<gateways.RunningGateway> {
  return gateways.startGateway({ ...options, logger: options.logger ?? createLogger() })
}
