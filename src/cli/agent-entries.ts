/** Reads an agent's config entries, datacenter, default intention policy and services, so that a command can evaluate calls locally. */
import { doing, statusOf } from '../api-client/errors.ts'
import { UserError } from '../lib/user-error.ts'
import { EntrySet, readEntry } from '../mesh/validation/entry-set.ts'
import { parseConfigEntry, type ConfigEntry } from '../mesh/config/config-entry.ts'
import type { OutcomeContext } from '../mesh/explain/outcome.ts'
import type { InstancesOf, RouteEnd } from '../mesh/explain/empty-targets.ts'
import { edgeEntryKinds, type WhatIfContext } from '../mesh/explain/what-if.ts'
import type { AgentClient } from '../api-client/client.ts'
import { apiPath } from '../api-client/api-path.ts'
import { Revocations } from '../mesh/revocation/revocations.ts'
import { withStoredTerms } from '../mesh/sharing/share-state.ts'
import { listIfKnown } from './list-entries.ts'

const kinds = [
  'service-intentions',
  'service-router',
  'service-splitter',
  'service-resolver',
  'service-defaults',
  'proxy-defaults',
  'exported-services',
  'jwt-provider',
  'mesh',
] as const
/** The kinds that Consul may not know. */
const optionalKinds = ['imported-services', 'sameness-group'] as const

export interface AgentEntries {
  entries: EntrySet
  context: OutcomeContext
  /** Names of the services in the catalog, without their sidecars. */
  services: string[]
  /** True if the token may not read the revocations. */
  lacksRevocations?: boolean
}

export async function agentEntries(client: AgentClient, more: readonly ConfigEntry[] = []): Promise<AgentEntries> {
  const read = <T>(reading: Promise<T>) => doing('reading the entries of the agent', reading)
  const self = await read(client.call('GET', '/v1/agent/self', {}, [403]))
  // A partition's token may be denied /v1/agent/self. A discovery chain also reports the datacenter.
  const chain = self.status === 403 ? await read(client.call('GET', apiPath('/v1/discovery-chain/*', 'consul'))) : undefined
  const lists = await Promise.all([
    ...kinds.map(kind => read(client.json('GET', apiPath('/v1/config/:kind', kind)))),
    ...optionalKinds.map(kind => listIfKnown(client, kind)),
  ])
  const entries = lists.flat().map((each, i) => withStrictDenials(entryOf(each, `entry ${i} of the agent`)))
  const datacenter = (chain ? client.parse(chain.body).Chain : client.parse(self.body).Config).Datacenter
  const defaultAction = (chain ?? self).headers['x-consul-default-acl-policy'] === 'allow' ? 'allow' : 'deny'
  const services = Object.keys(await read(client.json('GET', '/v1/catalog/services'))).filter(each => !each.endsWith('-sidecar-proxy'))
  const revocations = await agentRevocations(client)
  // Only a peering with the name of the datacenter changes how the entries are read. One that cannot be read is assumed to exist.
  const peering = await read(client.call('GET', apiPath('/v1/peering/*', datacenter), {}, [400, 403, 404, 500]))
  return {
    entries: new EntrySet([...entries, ...more], undefined, revocations, () => peering.status !== 404),
    context: { datacenter, defaultAction },
    services,
    lacksRevocations: !revocations,
  }
}

/** The API shows that a denial is strict only by its description. */
function withStrictDenials(entry: ConfigEntry): ConfigEntry {
  if (entry.kind !== 'service-intentions') return entry
  return { ...entry, sources: entry.sources.map(each => (each.action === 'deny' ? withStoredTerms(each, undefined) : each)) }
}

/** Returns undefined if the token may not read the revocations. An agent without the route, such as Consul, has none. */
export async function agentRevocations(client: AgentClient): Promise<Revocations | undefined> {
  const reading = client.json('GET', '/v1/internal/isthmus/revocations').catch((error: unknown) => {
    if (statusOf(error) === 404) return []
    if (statusOf(error) === 403) return undefined
    throw error
  })
  const histories = await doing('reading the revocations of the agent', reading)
  return histories && new Revocations(histories.flatMap(each => each.revocations ?? []))
}

/** Reads the config entries of gateways. They are parsed but not validated, because the API returns a certificate without its private key. */
export async function gatewayEntries(client: AgentClient): Promise<ConfigEntry[]> {
  return (await Promise.all([...edgeEntryKinds, 'terminating-gateway' as const].map(kind => listIfKnown(client, kind))))
    .flat()
    .map(each => {
      const parsed = parseConfigEntry(each)
      if (!parsed.ok) throw new UserError(`an entry of the agent: ${parsed.text.trim()}`)
      return parsed.value
    })
}

export async function registeredServices(client: AgentClient): Promise<WhatIfContext['registered']> {
  const all = await doing('reading the services of the agent', client.json('GET', '/v1/internal/ui/services'))
  const own = all.filter(each => !each.Kind && !each.PeerName)
  const names = (isInMesh: boolean) =>
    own.filter(each => (each.ConnectedWithProxy || each.ConnectNative) === isInMesh).map(each => each.Name)
  return { inMesh: names(true), outside: names(false) }
}

/** Reads the mesh instances of all targets of `ends`. A target is unknown if the agent refuses the query or filters its result. */
export async function readInstances(client: AgentClient, ends: readonly RouteEnd[]): Promise<InstancesOf> {
  const found = new Map<string, ReturnType<InstancesOf>>()
  const targets = new Map(ends.flatMap(each => [each.targets, ...each.fallbacks].flat()).map(each => [each.id, each]))
  for (const { id, service, peer, subset } of targets.values()) {
    // A terminating gateway applies the filter itself.
    const query = { peer, filter: subset.filter ? `(${subset.filter}) or Service.Kind == "terminating-gateway"` : undefined }
    const answer = await doing(
      'reading the instances',
      client.call('GET', apiPath('/v1/health/connect/*', service), { query }, [400, 403, 500]),
    )
    const isKnown = answer.status === 200 && answer.headers['x-consul-results-filtered-by-acls'] !== 'true'
    if (isKnown)
      found.set(
        id,
        client.parse(answer.body).map(each => each.Service.Meta),
      )
  }
  return target => found.get(target.id)
}

/** Parses an entry. `where` names its source in error messages. */
export function entryOf(input: unknown, where: string): ConfigEntry {
  const read = readEntry(input)
  if (!read.ok) throw new UserError(`${where}: ${read.problem.trim()}`)
  return read.entry
}
