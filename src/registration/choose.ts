/** Decides where `--service FILE` is registered: with the agent of this host, or on a node of its own at the server that was named. */
import { hostOfUrl, isLoopbackHost } from '../lib/net/address.ts'
import { UserError } from '../lib/user-error.ts'
import type { UserStreams } from '../lib/host/user-input.ts'
import { cachedProxies } from '../proxy/control/cache.ts'
import type { AgentClient } from '../api-client/client.ts'
import { registrationNotes } from '../mesh/validation/registration-notes.ts'
import { gatewayFeatures } from '../mesh/routing/gateway-features.ts'
import { definedChecks } from '../mesh/catalog/registration.ts'
import { isTypical, type ServiceDefinition } from '../mesh/catalog/service.ts'
import type { Self } from '../mesh/snapshot/snapshot.ts'
import { refuseRunning, registrationOf } from './agent-registration.ts'
import type { Registration, PlaceFlags } from './registration.ts'
import { proxyIdOf, readService, sourceName, type ServiceSource } from './service-file.ts'
import { defaultPartition, otherPartition } from '../mesh/names/partition-name.ts'

export type ProxyKind = Self['kind']

/**
 * True if the proxy registers a node of its own at a server, instead of registering with the agent of this host. `--http-addr` always names
 * a server. Without that flag, an agent on this host is used, whichever local address it listens on.
 */
export function hasOwnNode({ httpAddr, node, address }: PlaceFlags, client: AgentClient): boolean {
  return httpAddr !== undefined || node !== undefined || address !== undefined || isElsewhere(client)
}

/** Returns the agent's address, or undefined if it cannot be read. The request needs `agent:read` where ACLs are enforced. */
export async function addressOf(client: AgentClient): Promise<string | undefined> {
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  return self?.Member?.Addr || undefined
}

function problemOf({ name, kind = '' }: ServiceDefinition, wanted: ProxyKind): string | undefined {
  if (isTypical(kind))
    return wanted === 'sidecar' ? undefined : `${name} is no ${wanted.replace('-', ' ')}; run its sidecar: isthmus sidecar --service FILE`
  const short = /^(mesh|ingress|api|terminating)-gateway$/.exec(kind)?.[1]
  if (short === undefined) return `${name} is a ${kind}, and only services and gateways can be run`
  const command = `isthmus gateway ${short === 'mesh' ? '' : `--kind ${short} `}--service FILE`
  return wanted === kind ? undefined : `${name} is ${/^[ai]/.test(short) ? 'an' : 'a'} ${short} gateway; run it with ${command}`
}

/** Reports checks that an agentless proxy cannot run: an alias of another node, or a TTL check without an admin address. */
function problemOfChecks(definition: ServiceDefinition, { admin }: PlaceFlags): string | undefined {
  const checks = [definition, definition.connect?.sidecarService ?? {}].flatMap(definedChecks)
  if (checks.some(each => each.aliasNode)) return 'an alias check for another node needs an agent; leave alias_node out'
  const ttl = checks.find(each => each.ttlMs)
  if (ttl === undefined || admin !== undefined) return undefined
  return `check ${JSON.stringify(ttl.id ?? ttl.name ?? 'with a ttl')} needs TTL updates from the app; set an address for them, such as --admin 127.0.0.1:19000`
}

/** Declares in a mesh gateway's registration what it can do. */
export function withGatewayFeatures<Definition extends ServiceDefinition>(definition: Definition): Definition {
  return definition.kind === 'mesh-gateway' ? { ...definition, meta: { ...definition.meta, ...gatewayFeatures } } : definition
}

export function isElsewhere({ address }: Pick<AgentClient, 'address'>): boolean {
  return !address.startsWith('unix://') && !isLoopbackHost(hostOfUrl(address))
}

/** Set `inherits` if this process takes over the sockets of a running proxy, and `runsApp` if it starts the app. */
export async function chooseRegistration(
  {
    file: source,
    kind,
    inherits = false,
    runsApp = false,
  }: { file: ServiceSource; kind: ProxyKind; inherits?: boolean; runsApp?: boolean },
  flags: PlaceFlags,
  client: AgentClient,
  context: UserStreams,
): Promise<Registration> {
  const isOwn = hasOwnNode(flags, client)
  const file = sourceName(source)
  const definition = withGatewayFeatures(await readService(source, context, isOwn ? 'files' : 'api', runsApp))
  const problem = problemOf(definition, kind) ?? (isOwn ? problemOfChecks(definition, flags) : undefined)
  if (problem !== undefined) throw new UserError(`${file}: ${problem}`)
  const named = otherPartition(definition.partition, client.partition ?? defaultPartition)
  if (isOwn && named !== undefined) throw new UserError(`${file}: the service is in the partition ${named}; add --partition ${named}`)
  const kept = flags.cacheDir === undefined ? undefined : cachedProxies(flags.cacheDir).find(each => each.proxyId === proxyIdOf(definition))
  if (isOwn) {
    for (const note of registrationNotes(definition)) context.stderr.write(`${definition.name}: ${note}\n`)
    const { node, address, cacheDir } = flags
    // Imported lazily, because only an agentless proxy runs checks itself.
    const { NodeRegistration } = await import('./node-registration.ts')
    return new NodeRegistration({
      definition,
      server: client.endpoint,
      node,
      cacheDir,
      address,
      former: kept?.listen,
      addressOfAgent: () => addressOf(client),
    })
  }
  if (!inherits) await refuseRunning(proxyIdOf(definition), client, () => addressOf(client))
  return registrationOf(definition, client, kept !== undefined, context)
}
