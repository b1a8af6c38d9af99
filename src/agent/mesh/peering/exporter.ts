/**
 * Computes from the in-memory tables what one peer may see of this cluster. Services that are not exported to the peer never enter the
 * result. An encoded resource is reused until its inputs change. So a health change costs reading one service and encoding one instance,
 * however many are exported.
 */
import { selfIssued } from '../../../lib/tls/self-issued.ts'
import { limitOfPeer } from '../../../mesh/config/quotas.ts'
import { isSameName, sidecarSuffix } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { stoppedCheckName } from '../../../mesh/catalog/single-host.ts'
import { externalSni } from '../../../mesh/names/sni.ts'
import { meshGatewayId, serviceId } from '../../../mesh/names/spiffe.ts'
import type { Extensions } from '../../../wire/peering/freshness.ts'
import { withKeyedInstances } from '../../../wire/peering/peer-instances.ts'
import { listForPeers, withRevocations, type PeerRevocations } from '../../../wire/peering/peer-revocations.ts'
import { withTerms } from '../../../wire/peering/peer-terms.ts'
import { withOffer } from '../../../wire/peering/gateway-offer.ts'
import { PeeringServerAddresses, PeeringTrustBundle } from '../../../wire/gen/peering.ts'
import { ExportedService, ExportedServiceList } from '../../../wire/gen/peerstream.ts'
import { CheckServiceNode as WireInstance } from '../../../wire/gen/service.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { areAllStopping, lastResortOf } from '../../state/catalog/drains.ts'
import { readTogether, type ReadSet } from '../../state/catalog/tables/read-set.ts'
import { routingDefaults, routingDefaultsTopic } from '../../state/catalog/tables/routing-defaults.ts'
import type { LastResortCause } from '../../../mesh/failures/avoidance.ts'
import { isDrained, lastResortMeta } from '../../../mesh/routing/drain.ts'
import { sharesSubsets } from '../../state/catalog/entries/subset-peers.ts'
import { exportedChecks, servingInstances } from '../../state/catalog/liveness-check.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import type { Changed, Reading, Tables } from '../../state/catalog/tables/tables.ts'
import { exportable, exportedNames } from './exported-names.ts'
import { exportedInstances } from './exported-instances.ts'
import { exportedSubsets } from './exported-subsets.ts'
import { encodeSet, type EncodedSet } from './encoded-set.ts'
import { noInstances, type ExportedResources, type ExportedResource } from './outbox.ts'
import { addressesToWire, flatten, nodeToWire, toWire } from './instance-codec.ts'
import { SharedNodeIds } from './shared-node-ids.ts'
import { gatewayOffer } from './ways.ts'
import { defaultPartition, otherPartition } from '../../../mesh/names/partition-name.ts'
import { OfferedTerms } from '../../../mesh/access/offered-terms.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import type { ProxyDefaults } from '../../../mesh/config/config-entry.ts'
import { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import {
  isExportedToPeer,
  leadsTo,
  passthroughTargets,
  servedElsewhereMeta,
  unservedMeta,
  withinCluster,
} from '../../../mesh/routing/exported.ts'

export interface ExporterOptions {
  tables: Tables
  ca: { readonly trustDomain: string; roots(): Reading<{ roots: { rootCert: string }[] }> }
  datacenter: string
  /** The local name of the peer. It is part of the SNIs with which the peer dials exported services. */
  peer: string
  /** Addresses that the peer dials; undefined when this cluster is the dialer. */
  serverAddresses: (() => Reading<string[]>) | undefined
}

/** Cached facts about one service, valid until one of its topics or the routing defaults change. */
interface Row {
  name: string
  topics: readonly string[]
  index: number
  /** Whether the service has ordinary instances, as opposed to proxies and gateways. */
  ordinary: boolean
  /** Whether the service, or a local target of its chain, has a sidecar or a native instance. */
  mesh: boolean
  protocol: string
  chain: DiscoveryChain | undefined
  /** The other local services that the chain leads or fails over to, in the spelling of their certificates. */
  targets: readonly { service: string; isHealthy: boolean }[]
  plain: readonly CheckServiceNode[]
  /** True if the peer may ask for the service's subsets. */
  sharesSubsets: boolean
  /** True if the name has no ordinary instance, and its chain leads to no healthy one. A peer cannot tell that from a working redirect. */
  isUnserved: boolean
  lastResort: LastResortCause | undefined
}

/** The previous reading, and which of the topics it waited on have changed since. */
export interface Since {
  changed: Changed
  waitedOn: readonly string[]
  exported: ExportedResources
}

/** An encoded resource and the inputs it was made of. */
interface Made {
  from: readonly unknown[]
  resource: ExportedResource
}

export class Exporter {
  readonly #options: ExporterOptions
  /** A row for every service that may be exported, by name. */
  #rows = new Map<string, Row>()
  #exportedNames: ReadonlySet<string> = new Set()
  #services = new Map<string, ExportedResource>()
  #exported: ExportedResources | undefined
  /** Whether the peer of the current stream has identified itself as isthmus. */
  isMarked = false
  /** What the peer of the current stream has asked for beyond Consul's protocol. */
  extensions: Extensions | undefined
  #made = new Map<string, Made>()
  readonly #terms: OfferedTerms
  /** The topics of the intentions behind the terms. Undefined if the peer gets no terms. */
  #termsTopics: readonly string[] | undefined
  /** The topics of the trust bundle and the server addresses. */
  #clusterTopics: readonly string[] = []
  #gateways: Reading<readonly CheckServiceNode[]> = { value: [], index: 0, topics: [] }
  #areGatewaysStopping = false
  /** The part of proxy-defaults that all rows were read with. It is compared by value, because its index also rises with other fields. */
  #defaults: ProxyDefaults | undefined
  readonly #shared = new SharedNodeIds()
  /** Incremented when a node id starts or stops being used by several nodes (shared-node-ids.ts). */
  #sharings = 0
  /** Topics of each part of the last reading, and all of them. */
  #parts: (readonly string[])[] = []
  #topics: readonly string[] = []
  /** For each topic, the names of the rows that depend on it. A topic is left out if its change needs a whole new reading. */
  #rowsOf = new Map<string, string[]>()
  /** Encoded instances by service name. */
  readonly #sets = new Map<string, EncodedSet & { sharings: number }>()
  /** Each instance as encoded within its service's message, so that only changed instances are encoded again. */
  readonly #encoded = new WeakMap<CheckServiceNode, Uint8Array>()

  constructor(options: ExporterOptions) {
    this.#options = options
    this.#terms = new OfferedTerms(options.peer)
  }

  /**
   * Returns what is exported now, and the topics to wait on before reading again (the same array while they are unchanged). With `since`,
   * only the services behind changed topics are read: if no name was added or removed, they are updated in place and listed in `changed`.
   */
  read(since?: Since): { exported: ExportedResources; topics: readonly string[] } {
    const changedTopics = since && since.waitedOn === this.#topics && since.exported === this.#exported ? since.changed : undefined
    this.#exported = (changedTopics && this.#amend(changedTopics)) ?? this.#readAll(changedTopics)
    return { exported: this.#exported, topics: this.#topics }
  }

  /** Updates single rows, the terms and the resources of the cluster. Returns undefined when everything must be read again. */
  #amend(changedTopics: ReadonlySet<string>): ExportedResources | undefined {
    const names = new Set<string>()
    for (const topic of changedTopics) {
      const known = this.#rowsOf.get(topic)
      if (!known) return undefined
      for (const name of known) names.add(name)
    }
    const rows = Array.from(names, name => this.#readRow(name, this.#rows.get(name)))
    let changesTerms = this.#termsTopics?.some(topic => changedTopics.has(topic))
    for (const row of rows) {
      const before = this.#rows.get(row.name)!
      if (before.ordinary !== row.ordinary || !isSameList(before.topics, row.topics)) return undefined
      if (this.#termsTopics && before.chain !== row.chain) changesTerms = true
    }
    const ofCluster = this.#clusterTopics.some(topic => changedTopics.has(topic)) ? this.#ofCluster(this.#made) : undefined
    if (ofCluster && !isSameList(ofCluster.topics, this.#clusterTopics)) return undefined
    let flipped = false
    for (const row of rows) if (this.#keep(row)) flipped = true
    if (flipped) return undefined
    const changed: string[] = []
    const put = (id: string, resource: ExportedResource): void => {
      if (this.#services.get(id) === resource) return
      this.#services.set(id, resource)
      changed.push(id)
    }
    for (const row of rows) {
      // Services that are not exported may have rows, too.
      if (!this.#exportedNames.has(row.name)) continue
      put(row.name + sidecarSuffix, this.#virtual(row, this.#made))
      if (!this.#isVirtual(row.name)) put(row.name, this.#plain(row, this.#made))
    }
    const { names: listed, list, services, ...others } = this.#exported!
    return { names: listed, list: changesTerms ? this.#list(listed, this.#made) : list, services, ...(ofCluster?.value ?? others), changed }
  }

  /** Replaces a row. Returns true if that changed which node ids are shared, which affects the encoding of other rows. */
  #keep(row: Row): boolean {
    const before = this.#rows.get(row.name)
    this.#rows.set(row.name, row)
    return this.#count(before?.plain ?? [], row.plain)
  }

  #count(before: readonly CheckServiceNode[], after: readonly CheckServiceNode[]): boolean {
    const flipped = this.#shared.replace(before, after)
    if (flipped) this.#sharings += 1
    return flipped
  }

  #readAll(changedTopics: ReadonlySet<string> | undefined): ExportedResources {
    const { tables, peer } = this.#options
    const shape: (readonly string[])[] = []
    const note = <T>(reading: Reading<T>): T => {
      shape.push(reading.topics)
      return reading.value
    }
    const defaults = note(routingDefaults(tables))
    const hasSameDefaults = isSameJson(defaults, this.#defaults)
    this.#defaults = defaults
    const holds = ({ topics, index }: Row): boolean =>
      hasSameDefaults && (changedTopics ? !topics.some(topic => changedTopics.has(topic)) : tables.indexOf(topics) === index)
    const asked = new Set<string>()
    const row = (name: string): Row => {
      const before = this.#rows.get(name)
      if (before && (asked.has(name) || holds(before))) {
        asked.add(name)
        return before
      }
      asked.add(name)
      const made = this.#readRow(name, before)
      this.#keep(made)
      return made
    }
    const names = exportedNames(tables, peer, note, name => row(name).ordinary)
    const rows = names.map(row)
    this.#exportedNames = new Set(names)
    for (const [name, { plain }] of this.#rows) {
      if (asked.has(name)) continue
      this.#rows.delete(name)
      this.#sets.delete(name)
      this.#count(plain, [])
    }
    const gateways = tables.gateways()
    this.#count(this.#gateways.value, note(gateways))
    this.#gateways = gateways
    this.#areGatewaysStopping = note(readTogether(reads => areAllStopping(gateways.value, tables, reads)))
    // A new map, so that resources that are no longer exported are dropped.
    const made = new Map<string, Made>()
    this.#services = new Map()
    for (const each of rows) this.#services.set(each.name + sidecarSuffix, this.#virtual(each, made))
    for (const each of rows) if (!this.#isVirtual(each.name)) this.#services.set(each.name, this.#plain(each, made))
    const sendsTerms = this.extensions?.terms && !note(tables.configEntry('mesh', 'mesh'))?.hideTermsFromPeers
    this.#termsTopics = sendsTerms ? tables.intentionsFor(peer).topics : undefined
    const ofCluster = this.#ofCluster(made)
    this.#clusterTopics = ofCluster.topics
    const exported = { names, list: this.#list(names, made), services: this.#services, ...ofCluster.value }
    this.#made = made
    this.#dependOn(shape)
    return exported
  }

  /** Encodes the resources that depend on no service. */
  #ofCluster(into: Map<string, Made>): Reading<Pick<ExportedResources, 'bundle' | 'addresses'>> {
    const { tables, ca, peer, serverAddresses } = this.#options
    return readTogether(reads => {
      const rootReading = ca.roots()
      const { roots } = reads.read(rootReading)
      const revocations = this.extensions?.revocations ? this.#revocations(reads) : undefined
      const from = [rootReading.index, revocations?.revocations.id, JSON.stringify(revocations?.confirmation)]
      const bundle = this.#make(into, 'bundle', from, () => encodeBundle(ca.trustDomain, roots, tables.partitionName, revocations))
      const addresses = serverAddresses && reads.read(serverAddresses())
      if (!addresses || addresses.length === 0) return { bundle }
      const offer = this.isMarked ? reads.read(gatewayOffer(tables, peer)) : undefined
      const message = offer ? withOffer({ Addresses: addresses }, offer) : { Addresses: addresses }
      const encode = () => PeeringServerAddresses.encode(message).finish()
      return { bundle, addresses: this.#make(into, 'addresses', [...addresses, JSON.stringify(offer)], encode) }
    })
  }

  /** Encodes the list of exported services. The names and the terms are separate fields, so they are encoded apart and concatenated. */
  #list(names: readonly string[], into: Map<string, Made>): ExportedResource {
    const listed = this.#make(into, 'names', names, () => ExportedServiceList.encode({ Services: [...names] }).finish())
    if (!this.#termsTopics) return listed
    const { tables, peer } = this.#options
    const [mesh, intentions] = [tables.configEntry('mesh', 'mesh').value, tables.intentionsFor(peer)]
    const rows = names.map(name => this.#rows.get(name)!)
    return this.#make(into, 'list', [mesh, intentions.index, ...rows], () => {
      const get = (service: string) => tables.configEntry('service-intentions', service).value
      const terms = this.#terms.json(rows, { all: intentions.value, get }, limitOfPeer(mesh?.peerLimits, peer))
      return Buffer.concat([listed.value, ExportedServiceList.encode(withTerms({ Services: [] }, terms)).finish()])
    })
  }

  #revocations(reads: ReadSet): PeerRevocations {
    const { tables, peer } = this.#options
    const { list } = listForPeers(reads.read(tables.revoked()), tables.partitionName)
    return { revocations: list, confirmation: reads.read(tables.peering(peer))?.ownConfirmation }
  }

  #dependOn(shape: (readonly string[])[]): void {
    const amendable = [...(this.#termsTopics ?? []), ...this.#clusterTopics]
    const parts = [...shape, amendable, ...Array.from(this.#rows.values(), row => row.topics)]
    if (isSame(parts, this.#parts)) return
    this.#parts = parts
    this.#topics = [...new Set(parts.flat())]
    this.#rowsOf = new Map(amendable.map(topic => [topic, []]))
    for (const { name, topics } of this.#rows.values()) {
      for (const topic of topics) {
        const names = this.#rowsOf.get(topic)
        if (names) names.push(name)
        else this.#rowsOf.set(topic, [name])
      }
    }
    for (const topics of shape) for (const topic of topics) this.#rowsOf.delete(topic)
  }

  /** Reuses the encoded resource if its inputs are the same. */
  #make(into: Map<string, Made>, id: string, from: readonly unknown[], encode: () => Uint8Array): ExportedResource {
    const before = this.#made.get(id)
    if (before && isSameList(before.from, from)) {
      into.set(id, before)
      return before.resource
    }
    const value = encode()
    const resource = before && Buffer.compare(before.resource.value, value) === 0 ? before.resource : { value }
    into.set(id, { from, resource })
    return resource
  }

  /**
   * Encodes a service's virtual proxy, the `NAME-sidecar-proxy` resource whose instances are the mesh gateways. It is sent empty if the
   * service is not in the mesh. The service list has no proxy names, so it cannot tell the peer that a proxy disappeared while no stream
   * was up.
   */
  #virtual(row: Row, into: Map<string, Made>): ExportedResource {
    const { name, mesh, protocol, chain, plain } = row
    if (!mesh) return noInstances
    const { tables, peer } = this.#options
    const usable = row.targets.filter(
      ({ service }) => leadsTo(chain!, service) || isExportedToPeer(tables.exportsFor(peer).value, service, peer),
    )
    // Where the gateway passes connections through, callers see the identity of the target.
    const others = usable.length > 0 && passthroughTargets(chain!).length > 0 ? usable.map(each => each.service) : []
    const isServedElsewhere =
      usable.some(each => each.isHealthy && !isSameName(each.service, name)) && plain.length > 0 && !plain.some(isHealthy)
    const mark = row.isUnserved ? unservedMeta : isServedElsewhere ? servedElsewhereMeta : undefined
    const keyed = chain && this.extensions?.instances ? JSON.stringify(exportedInstances(chain, peer, tables)) : undefined
    const lastResort = row.lastResort ?? (this.#areGatewaysStopping ? 'stopping' : undefined)
    const subsets = chain && this.extensions && row.sharesSubsets ? exportedSubsets(chain, tables) : []
    const meta = { ...(mark && { [mark]: 'true' }), ...(lastResort && { [lastResortMeta]: lastResort }), ...Object.fromEntries(subsets) }
    const from = [this.#gateways.index, this.#sharings, protocol, JSON.stringify(meta), keyed, ...others]
    return this.#make(into, `virtual ${name}`, from, () => {
      const proxies = this.#synthetic(row, others, meta)
      const [first] = proxies
      if (first && keyed) first.Service = withKeyedInstances(first.Service!, keyed)
      return encodeNodes(proxies)
    })
  }

  #plain({ name, plain }: Row, into: Map<string, Made>): ExportedResource {
    return this.#make(into, `plain ${name}`, [plain, this.#sharings], () => {
      const before = this.#sets.get(name)
      const set = encodeSet(before?.sharings === this.#sharings ? before : undefined, plain, each => this.#encode(each))
      this.#sets.set(name, { ...set, sharings: this.#sharings })
      return set.value
    })
  }

  /**
   * Whether the name is taken by a virtual proxy. A real service called `x-sidecar-proxy` would conflict with the virtual proxy of `x`.
   * Consul exports both.
   */
  #isVirtual(name: string): boolean {
    return name.endsWith(sidecarSuffix) && this.#exportedNames.has(name.slice(0, -sidecarSuffix.length))
  }

  #readRow(name: string, before: Row | undefined): Row {
    const { tables, datacenter, ca } = this.#options
    const instances = tables.instances(name)
    const connect = tables.connectInstances(name)
    const chain = readChain(tables, { service: name, datacenter, trustDomain: ca.trustDomain })
    const member = sharesSubsets(tables, name, this.#options.peer)
    const found = nameOwner(exportable(name, instances.value)).instances
    const plain = before && isSameList(before.plain, found) ? before.plain : found
    const compiled = chain.value.ok ? chain.value.chain : undefined
    const others = new Set(Object.values(compiled ? withinCluster(compiled).targets : {}).map(each => each.service))
    const behind = [...others].map(service => ({ service, ...(isSameName(service, name) ? connect : tables.connectInstances(service)) }))
    const targets = behind.map(({ service, value }) => ({
      service: nameOwner(value).spelling ?? service,
      isHealthy: value.some(isHealthy),
    }))
    const serving = behind.filter(({ value }) => servingInstances(value).healthy > 0).map(each => each.service)
    const lastResort = readTogether(reads => lastResortOfName(name, serving, tables, reads))
    const readings = [instances, connect, chain, lastResort, member, ...behind]
    const topics = [...new Set(readings.flatMap(each => each.topics))].filter(topic => topic !== routingDefaultsTopic)
    return {
      name,
      topics,
      index: tables.indexOf(topics),
      ordinary: plain.length > 0,
      mesh: [connect, ...behind].some(({ value }) => value.length > 0),
      protocol: compiled?.protocol ?? 'tcp',
      chain: compiled,
      targets: targets.filter(each => each.service !== name),
      plain,
      isUnserved: plain.length === 0 && compiled !== undefined && serving.length === 0,
      lastResort: lastResort.value,
      sharesSubsets: member.value,
    }
  }

  /** A service's message is one field for each instance, so separately encoded instances can be concatenated. */
  #encode(instance: CheckServiceNode): Uint8Array {
    const sharedIds = this.#shared.ids
    if (sharedIds.has(instance.node.id)) return encodeNodes([toWire(instance, sharedIds)])
    const known = this.#encoded.get(instance)
    if (known) return known
    const made = encodeNodes([toWire(instance, sharedIds)])
    this.#encoded.set(instance, made)
    return made
  }

  /** One virtual proxy instance for each local mesh gateway, in gateway order, with the gateway's address and health. */
  #synthetic({ name, protocol }: Row, others: readonly string[], meta: Record<string, string>): WireInstance[] {
    const { ca, datacenter, peer } = this.#options
    const partition = this.#options.tables.partitionName
    const gateways = this.#gateways.value
    // A sole gateway cannot return without its server. Without it in the list, the peer's callers are told that no gateway runs.
    if (gateways.length === 1 && gateways[0]!.checks.some(each => each.name === stoppedCheckName)) return []
    return gateways.map((gateway, i) => {
      const id = `${name}${sidecarSuffix}-instance-${i}`
      const { node, service } = gateway
      return WireInstance.fromPartial({
        Node: nodeToWire(gateway, this.#shared.ids),
        Service: {
          Kind: 'connect-proxy',
          ID: id,
          Service: name + sidecarSuffix,
          Address: service.address,
          Meta: new Map(Object.entries(meta)),
          Port: service.port ?? 0,
          Weights: { Passing: service.weights.passing, Warning: service.weights.warning },
          Proxy: { DestinationServiceName: name, DestinationServiceID: `${name}-instance-${i}` },
          Connect: {
            PeerMeta: {
              SNI: [externalSni(name, peer, ca.trustDomain, partition)],
              // List the gateway's identity for every protocol: where the gateway terminates TLS, the caller sees its certificate instead
              // of the service's.
              SpiffeID: [
                serviceId(ca.trustDomain, datacenter, name, partition),
                meshGatewayId(ca.trustDomain, datacenter, partition),
                ...others.map(other => serviceId(ca.trustDomain, datacenter, other, partition)),
              ],
              Protocol: protocol,
            },
          },
          TaggedAddresses: addressesToWire(service.taggedAddresses),
          EnterpriseMeta: {},
          SocketPath: service.socketPath ?? '',
        },
        Checks: flatten(exportedChecks(gateway), node.node, id, name + sidecarSuffix),
      })
    })
  }
}

/** An exported name is a last resort if it is drained, or if all services that get its calls are last resorts. */
function lastResortOfName(name: string, serving: readonly string[], tables: Tables, reads: ReadSet): LastResortCause | undefined {
  if (isDrained(reads.read(tables.drain('')), name)) return 'drained'
  const causes = serving.map(service => lastResortOf(service, '', tables, reads))
  return causes.includes(undefined) ? undefined : causes[0]
}

function isHealthy({ checks }: CheckServiceNode): boolean {
  return checks.every(each => each.status !== 'critical')
}

function isSame(a: readonly (readonly string[])[], b: readonly (readonly string[])[]): boolean {
  return a.length === b.length && a.every((topics, i) => topics === b[i] || isSameList(topics, b[i]!))
}

function isSameList(a: readonly unknown[], b: readonly unknown[]): boolean {
  return a.length === b.length && a.every((each, i) => each === b[i])
}

function encodeNodes(nodes: WireInstance[]): Uint8Array {
  return ExportedService.encode({ Nodes: nodes }).finish()
}

function encodeBundle(
  trustDomain: string,
  roots: { rootCert: string }[],
  partition: string,
  revocations: PeerRevocations | undefined,
): Uint8Array {
  const ExportedPartition = otherPartition(partition, defaultPartition)
  const RootPEMs = roots.map(root => selfIssued(root.rootCert))
  const bundle = PeeringTrustBundle.fromPartial({ TrustDomain: trustDomain, RootPEMs, ExportedPartition })
  return PeeringTrustBundle.encode(withRevocations(bundle, revocations)).finish()
}
