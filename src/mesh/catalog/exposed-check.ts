/** Health checks that reach their app through its sidecar (`Expose.Checks`). */
import type { CheckDefinition, HealthCheck } from './check.ts'
import type { ExposePath } from '../config/proxy-settings.ts'
import { isAnyAddress } from './registration.ts'
import { listenAddress, type NodeService } from './service.ts'

/**
 * Returns the URL that an HTTP or gRPC check requests. Returns undefined for other checks, and for checks with TLS, whose path a sidecar
 * cannot see.
 */
export function exposableUrl({ http, grpc, grpcUseTls }: Pick<CheckDefinition, 'http' | 'grpc' | 'grpcUseTls'>): URL | undefined {
  const text = http || (grpc && !grpcUseTls ? `http://${grpc.split('/')[0]}/grpc.health.v1.Health/Check` : '')
  return /^http:/i.test(text) && URL.canParse(text) ? new URL(text) : undefined
}

export function exposedPaths(checks: readonly HealthCheck[]): ExposePath[] {
  return checks.flatMap(({ exposedPort: listenerPort, definition }) => {
    const url = Number.isInteger(listenerPort) && listenerPort > 0 && listenerPort <= 65_535 && exposableUrl(definition)
    return url
      ? { listenerPort, path: url.pathname, localPathPort: Number(url.port || 80), protocol: definition.http ? 'http' : 'http2' }
      : []
  })
}

/** Returns the address at which the agent dials the sidecar, which may have its own network namespace. */
export function exposedAddress(sidecar: { node: { address: string }; service: NodeService }): string {
  const { address } = listenAddress(sidecar)
  return address === '' || isAnyAddress(address) ? sidecar.service.address || sidecar.node.address : address
}
