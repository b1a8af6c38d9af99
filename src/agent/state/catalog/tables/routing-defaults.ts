/**
 * The part of proxy-defaults that decides protocols and discovery chains. Every chain depends on it, so it has a topic of its own, which a
 * change of another field does not wake. The topic has the index of the whole entry, because an index must follow from the store alone.
 */
import { isSameJson } from '../../../../lib/collections/same-json.ts'
import { ProxyDefaults } from '../../../../mesh/config/config-entry.ts'
import type { Tables } from './tables.ts'
import type { Reading, Topics } from './topics.ts'

export const routingDefaultsTopic = 'routing-defaults/global'

const empty = ProxyDefaults.parse({ kind: 'proxy-defaults' })
const parts = new WeakMap<ProxyDefaults, ProxyDefaults>()

function routingPart(entry: ProxyDefaults | undefined): ProxyDefaults {
  return parts.getOrInsertComputed(entry ?? empty, ({ config, meshGateway, failoverPolicy }) => ({
    ...empty,
    config: { protocol: config?.['protocol'] },
    meshGateway,
    failoverPolicy,
  }))
}

/** Returns proxy-defaults with only the protocol, the gateway mode and the failover policy. */
export function routingDefaults(tables: Pick<Tables, 'configEntry'>): Reading<ProxyDefaults> {
  const { value, index } = tables.configEntry('proxy-defaults', 'global')
  return { value: routingPart(value), index, topics: [routingDefaultsTopic] }
}

export function delegateRoutingDefaults(topics: Topics): void {
  topics.delegate('routing-defaults', () => topics.indexOf('config/proxy-defaults/global'))
}

/** Call it for every change of proxy-defaults. */
export function touchRoutingDefaults(topics: Topics, [before, after]: readonly (ProxyDefaults | undefined)[]): void {
  if (!isSameJson(routingPart(before), routingPart(after))) topics.touch(routingDefaultsTopic)
}
