/** What the agent passes to `why`: all data about one call. */
import type { ConfigEntryKind } from '../config/config-entry.ts'
import type { Freshness } from '../peering/freshness.ts'
import type { Peering, PeeringState } from '../peering/peering.ts'
import type { GatewayPlan, SidecarPlan } from '../plan/plan.ts'
import type { CompiledChain } from '../routing/discovery-chain-compiler.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import type { PeerCaller } from '../sharing/shares.ts'
import type { IntentionsEntry } from './entry-with-source.ts'
import type { EdgeFacts } from './why-edge.ts'
import type { CalledSidecar } from './why-intentions.ts'
import type { LinkFacts } from './why-linked.ts'
import type { Provenance, ServiceName, WhyCertificate } from './why-report.ts'
import type { ImportedFacts, ServingInstances } from './why-target.ts'
import type { Guest } from '../peering/guest.ts'

/** The sidecar of a local caller. */
export interface CallerFacts {
  /** Number of plain instances. */
  instances: number
  proxies: readonly string[]
  /** The proxy with this plan. */
  proxyId: string
  node: string
  /** Its checks are critical, and so are those of the others. */
  isDown: boolean
  index: number
  /** Index of the upstream in the registration; undefined if the registration lacks it. */
  upstream: number | undefined
  /** The services to which the registration has upstreams. */
  dialled: readonly ServiceName[]
  plan: SidecarPlan
  /** Set if the caller is an ingress or API gateway. For a question without `origin`, `plan` is then that of a sidecar in its place. */
  edge?: EdgeFacts
}

export interface PeerFacts {
  state: PeeringState
  index: number
  datacenter: string
  ways?: Peering['ways']
  /** Set if the peering is a guest. */
  guest?: Guest | undefined
  freshness: Freshness
  /** Names that the peer says it exports to us, with or without instances. */
  exports: readonly string[]
  /** Undefined until the peer has sent one. */
  bundle: { trustDomain: string; exportedPartition: string; pems: readonly string[] } | undefined
}

/** Another admin partition. One that does not exist exports nothing. */
export interface PartitionFacts {
  isExported: (service: string) => boolean
  /** As the proxies here get it; not ok for a name that is not exported. */
  chain: (service: string) => CompiledChain
  hasGateway: () => boolean
  /** Of a service that is open to this partition. */
  instances: (service: string) => ServingInstances
  /** Set if the reader may see that partition, too. */
  inside: WhyScene | undefined
}

export interface WhyScene {
  nowMs: number
  datacenter: string
  trustDomain: string
  /** The admin partition that is asked. */
  partition: string
  /** Index of an entry's last change; undefined if it does not exist. */
  indexOf(kind: ConfigEntryKind, name: string): number | undefined
  /** The service-intentions entry of a service; undefined if there is none. */
  intentionsEntry(service: string): IntentionsEntry | undefined
  /** Set if the intention that decides on this caller of a peer has expired, or if the resources that could share the service are suspended. */
  expiredShare(service: string, caller: PeerCaller): { text: string; next: string } | undefined
  chain(service: string): CompiledChain
  caller: CallerFacts | { missing: 'service' | 'sidecar' | 'gateway' } | undefined
  peer(name: string): PeerFacts | undefined
  imported(service: string, peer: string): ImportedFacts | undefined
  /** The name of the `imported-services` entry that applies to a peer; undefined if none does. */
  importEntry(peer: string): string | undefined
  /** The terms that a peer has sent for a local caller, as a sentence. */
  terms(service: string, peer: string, caller: string): string | undefined
  /** Peers to which a name is exported. */
  consumers(service: string): readonly string[]
  /** Peers that the exports name for a service, but with which there is no peering. */
  unknownConsumers(service: string): readonly string[]
  /** Partitions to which a name is exported. */
  partitionConsumers(service: string): readonly string[]
  /** The upstreams and chains that a proxy in such a partition has for a name. */
  exportedPlan(service: string): { chain: CompiledChain; plan: SidecarPlan }
  foreign(partition: string): PartitionFacts
  /** Without a sidecar: a terminating gateway, as far as it serves the service. */
  calledSidecar(service: string): CalledSidecar | undefined
  links(service: string): readonly LinkFacts[]
  gateways(): readonly { proxyId: string; isDown: boolean; plan: GatewayPlan }[]
  health(service: string, peer: string, endpoint: Endpoint): string
  certificates(pems: readonly string[]): WhyCertificate[]
}

/** Turns `service-router/api[0]` into its provenance, with the index of service-router/api. */
export function provenanceOf(entry: string, scene: Pick<WhyScene, 'indexOf'>): Provenance[] {
  const match = /^([a-z-]+)\/([^[]+)/.exec(entry)
  if (match === null) return []
  const index = scene.indexOf(match[1] as ConfigEntryKind, match[2]!)
  return index === undefined ? [] : [{ entry, index }]
}
