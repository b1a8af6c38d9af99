/** Finds the sidecars of a service among the services of an agent, as `consul connect envoy -sidecar-for` does. */
import { isSameName } from '../mesh/names/service-name.ts'

/** A member of the answer of `GET /v1/agent/services`. */
export interface ServiceView {
  Kind?: string
  ID: string
  Proxy?: { DestinationServiceID?: string }
}

/** Their ids. Another spelling of the id counts only if none has this one. */
export function sidecarsOf(serviceId: string, services: Record<string, ServiceView>): string[] {
  const sidecars = Object.values(services).filter(each => each.Kind === 'connect-proxy')
  const exact = sidecars.filter(each => each.Proxy?.DestinationServiceID === serviceId)
  const found = exact.length > 0 ? exact : sidecars.filter(each => isSameName(each.Proxy?.DestinationServiceID ?? '', serviceId))
  return found.map(each => each.ID)
}
