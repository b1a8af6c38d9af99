/**
 * Custom listeners and clusters that an operator has written in Envoy's JSON (`envoy_*_json`). As in Consul, they get the mesh's TLS, and
 * the public listener also gets the intentions. A listener that cannot be parsed is left out, because the default listener would lack the
 * checks that the operator has added.
 */
import { messageOf } from '../../lib/errors.ts'
import type { Configuration } from './configuration.ts'
import { noInternalClients, resourceTypes, type Json } from './forms.ts'

/** Placeholder that replaces custom JSON which an Envoy has rejected. It is unambiguous, because a real setting is never empty. */
export const refusedText = ''

const managerType = 'envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager'

/** Parses custom JSON. Returns undefined if it is not set, or if it is invalid, which is also added to the problems. */
export function readEscapeHatch(
  into: Configuration,
  key: string,
  text: string | undefined,
  type: 'listener' | 'cluster' | 'tracing',
): Json | undefined {
  if (text === undefined) return undefined
  try {
    if (text === refusedText) throw new Error('Envoy has refused it')
    const json = into.around.read(type === 'tracing' ? `${managerType}.Tracing` : resourceTypes[type], text)
    if (type !== 'tracing' && !json['name']) throw new Error('it has no name')
    return json
  } catch (error) {
    const result = type === 'listener' ? 'that port stays closed' : 'it is ignored'
    into.problems.add(`${key} cannot be read, so ${result}: ${messageOf(error).slice(0, 300)}`)
    return undefined
  }
}

export interface Guards {
  transport_socket: Json
  /** Filter to put first in a chain that does not parse HTTP. */
  ofConnections: Json
  /** Filters to put before the operator's HTTP filters. Undefined if the service's protocol is not HTTP. */
  ofRequests: readonly Json[] | undefined
  /** Default fields for an HTTP connection manager; the operator's own values override them. */
  manager: Json
  /** Normalization fields for an HTTP connection manager; they override the operator's values. */
  normalization: Json | undefined
}

export function guarded(listener: Json, { transport_socket, ofConnections, ofRequests, manager, normalization }: Guards): Json {
  const managerOf = (filter: Json) => {
    const config = filter['typed_config'] as Json | undefined
    return config?.['@type'] === `type.googleapis.com/${managerType}` ? config : undefined
  }
  const withGuards = (filter: Json): Json => {
    const own = managerOf(filter)
    if (own === undefined) return filter
    const before = (filters: unknown) => [...ofRequests!, ...listOf(filters)]
    // An entry of `upgrade_configs` may have its own list of filters, which needs the authorization filters too.
    const upgrade_configs = listOf(own['upgrade_configs']).map(each =>
      each['filters'] ? { ...each, filters: before(each['filters']) } : each,
    )
    const options = 'common_http_protocol_options'
    const enforced = normalization && { ...normalization, [options]: { ...(own[options] as Json), ...(normalization[options] as Json) } }
    return {
      ...filter,
      typed_config: { ...noInternalClients, ...manager, ...own, ...enforced, http_filters: before(own['http_filters']), upgrade_configs },
    }
  }
  const chainOf = (chain: Json): Json => {
    const filters = listOf(chain['filters'])
    return {
      ...chain,
      transport_socket,
      filters: ofRequests && filters.some(managerOf) ? filters.map(withGuards) : [ofConnections, ...filters],
    }
  }
  const other = listener['default_filter_chain'] as Json | undefined
  return { ...listener, filter_chains: listOf(listener['filter_chains']).map(chainOf), default_filter_chain: other && chainOf(other) }
}

function listOf(value: unknown): readonly Json[] {
  return (value ?? []) as Json[]
}
