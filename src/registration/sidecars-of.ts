/** Finds the sidecars of a service among the services of an agent, as `consul connect envoy -sidecar-for` does. */
import { isSameName } from '../mesh/names/service-name.ts'
import type { AgentService } from '../wire/api/agent.ts'

/** Returns the IDs of the service's sidecars. A service ID in another case matches only if no sidecar has the exact one. */
export function sidecarsOf(serviceId: string, services: Record<string, AgentService>): string[] {
  const sidecars = Object.values(services).filter(each => each.Kind === 'connect-proxy')
  const exact = sidecars.filter(each => each.Proxy?.DestinationServiceID === serviceId)
  const found = exact.length > 0 ? exact : sidecars.filter(each => isSameName(each.Proxy?.DestinationServiceID ?? '', serviceId))
  return found.map(each => each.ID)
}
