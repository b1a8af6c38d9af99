/** Supplies `whatif` with catalog data for calls to peers and other partitions: the registered upstreams, exports and mesh gateways. */
import type { EntryName, EntrySet } from '../../../../../mesh/validation/entry-set.ts'
import { remoteName, type CallEnds } from '../../../../../mesh/explain/outcome.ts'
import type { ServiceName } from '../../../../../mesh/explain/why-report.ts'
import { mayImport } from '../../../../../mesh/authorization/imports.ts'
import { compileChain } from '../../../../../mesh/routing/discovery-chain-compiler.ts'
import { isSameName, nameKey, shown } from '../../../../../mesh/names/service-name.ts'
import { leadsToService, type CheckServiceNode, type Upstream } from '../../../../../mesh/catalog/service.ts'
import { mayReadImported } from '../../../../state/catalog/tables/visible-tables.ts'
import { lanEndpoints } from '../../../../state/catalog/endpoints.ts'
import { upstreamIn } from '../../../../mesh/snapshots/traffic.ts'
import { chosenGatewayMode } from '../../../../mesh/snapshots/upstreams.ts'
import type { Call } from '../../route.ts'
import { nameIn, upstreamsOf } from '../../ui/registrations.ts'

const hasHealthy = (gateways: readonly CheckServiceNode[]) => lanEndpoints(gateways).endpoints.some(each => each.healthy)

export class RemoteCalls {
  readonly #call: Pick<Call, 'agent' | 'caller' | 'unfiltered'>
  readonly #sets: readonly [before: EntrySet, after: EntrySet]
  readonly #modes = new Map<string, Set<string>>()
  readonly #targets = new Map<string, { all: ServiceName[]; failover: ServiceName[] }>()

  constructor(call: Pick<Call, 'agent' | 'caller' | 'unfiltered'>, before: EntrySet, after: EntrySet) {
    this.#call = call
    this.#sets = [before, after]
  }

  /**
   * Lists the calls of `services` that may leave the partition, if the changed entries can affect their mesh gateway mode or their imports.
   */
  affected(services: readonly string[], changed: readonly EntryName[]): CallEnds[] {
    const setsMode = (service: string) =>
      changed.some(
        ({ kind, name }) =>
          kind === 'proxy-defaults' || kind === 'imported-services' || (kind === 'service-defaults' && isSameName(name, service)),
      )
    const leaves = (name: ServiceName) => this.#sets.some(entries => this.#remoteTargets(entries, name).all.length > 0)
    return services.filter(setsMode).flatMap(service => {
      const upstreams = this.#sidecars(service).flatMap(each => upstreamsOf(each, this.#sets[0].partition))
      const distinct = [...new Map(upstreams.map(each => [nameKey(shown(each)), each])).values()]
      return distinct.filter(leaves).map(destination => ({ source: { service, peer: '' }, destination }))
    })
  }

  /**
   * Returns the reason why a call cannot reach a remote target, such as a missing export or mesh gateway. If a partition does not export
   * the target, nothing else is read from that partition.
   */
  readonly obstacle = (entries: EntrySet, call: CallEnds, { service, partition }: ServiceName): string | undefined => {
    const { unfiltered, caller } = this.#call
    if (call.source.peer !== '' || call.source.partition) return undefined
    const foreign = partition && (caller.overlooks || mayReadImported(caller.authorizer)) ? unfiltered.foreign(partition) : undefined
    if (foreign && !foreign.exports(service).value) return `the partition ${partition} does not export ${service} to ${entries.partition}`
    const modes = this.#modesOf(entries, call)
    const lacks = (mode: string, place: string) => `the mesh gateway mode is ${mode}, and ${place} has no healthy mesh gateway`
    if (modes.has('local') && !hasHealthy(unfiltered.gateways().value))
      return lacks('local', partition || entries.partition !== 'default' ? `the partition ${entries.partition}` : 'this cluster')
    const mode = ['local', 'remote'].find(each => modes.has(each))
    return foreign && mode && !hasHealthy(foreign.gateways().value) ? lacks(mode, `the partition ${partition}`) : undefined
  }

  /**
   * Warns of failovers that the change would break. They need a separate warning, because they do not change the result of any call yet.
   */
  failoverNotes(calls: readonly CallEnds[]): string[] {
    const [before, after] = this.#sets
    const notes = calls.flatMap(call =>
      this.#remoteTargets(after, call.destination).failover.flatMap(target => {
        const obstacleIn = (entries: EntrySet) =>
          mayImport(entries.imports, call.source.service, target.service, target.peer)
            ? this.obstacle(entries, call, target)
            : `it is not imported for ${call.source.service}`
        const obstacle = obstacleIn(before) === undefined && obstacleIn(after)
        return obstacle ? `the failover of ${shown(call.destination)} to ${shown(target)} would fail: ${obstacle}` : []
      }),
    )
    return [...new Set(notes)]
  }

  #sidecars(service: string) {
    const instances = this.#call.unfiltered.connectInstances(service).value
    return instances.map(each => each.service).filter(({ kind }) => kind === 'connect-proxy')
  }

  /** Returns the mesh gateway modes that the calling service's sidecars use for this call. */
  #modesOf(entries: EntrySet, { source, destination }: CallEnds): Set<string> {
    const key = JSON.stringify([entries === this.#sets[0], source.service, shown(destination)])
    const known = this.#modes.get(key)
    if (known) return known
    const client = entries.serviceDefaults(source.service)
    const global = entries.proxyDefaults()
    const isAsked = ({ destinationName, destinationPeer, destinationPartition }: Upstream) =>
      isSameName(shown(nameIn(entries.partition, destinationName, destinationPeer, destinationPartition)), shown(destination))
    const modes = this.#sidecars(source.service).flatMap(({ proxy }) =>
      (proxy.upstreams ?? [])
        .filter(each => leadsToService(each) && isAsked(each))
        .map(each => upstreamIn(each, entries.partition))
        .map(each => chosenGatewayMode(client, global, each, proxy)),
    )
    const found = new Set(modes.length > 0 ? modes : [chosenGatewayMode(client, global)])
    this.#modes.set(key, found)
    return found
  }

  #remoteTargets(entries: EntrySet, name: ServiceName): { all: ServiceName[]; failover: ServiceName[] } {
    if (name.peer !== '' || name.partition) return { all: [name], failover: [] }
    const key = JSON.stringify([entries === this.#sets[0], name.service])
    const known = this.#targets.get(key)
    if (known) return known
    const { config, ca } = this.#call.agent
    const compiled = compileChain(
      { service: name.service, datacenter: config.datacenter, trustDomain: ca.trustDomain, localCaller: {} },
      entries,
    )
    if (!compiled.ok) return { all: [], failover: [] }
    const { chain } = compiled
    const remote = (ids: string[]) => ids.flatMap(id => (chain.targets[id] && remoteName(chain.targets[id], chain)) ?? [])
    const failover = Object.values(chain.nodes).flatMap(({ resolver }) => resolver?.failover?.targets ?? [])
    const found = { all: remote(Object.keys(chain.targets)), failover: remote(failover) }
    this.#targets.set(key, found)
    return found
  }
}
