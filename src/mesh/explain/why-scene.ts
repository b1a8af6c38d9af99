/** The data about one call that the agent passes to `why`. */
import type { Caller } from '../authorization/effective-access.ts'
import type { AdviceText } from '../../lib/text/advice.ts'
import type { ImportDecision } from '../authorization/imports.ts'
import type { ConfigEntryKind } from '../config/config-entry.ts'
import type { Freshness } from '../peering/freshness.ts'
import type { Peering, PeeringState } from '../peering/peering.ts'
import type { GatewayPlan, SidecarPlan } from '../plan/plan.ts'
import type { ChainRequest, CompiledChain } from '../routing/discovery-chain-compiler.ts'
import type { Endpoint, Intentions } from '../snapshot/snapshot.ts'
import type { IntentionsEntry } from './entry-with-source.ts'
import type { EdgeFacts } from './why-edge.ts'
import type { CalledSidecar } from './why-intentions.ts'
import type { LinkFacts } from './why-linked.ts'
import type { Provenance, ServiceName, WhyCertificate } from './why-report.ts'
import type { ImportedFacts, ServingInstances } from './why-target.ts'
import type { Guest } from '../peering/guest.ts'
import type { CalledName, IncapableProxy } from '../authorization/called-name.ts'

/** The sidecar of a local caller. */
export interface CallerFacts {
  /** Number of the service's instances, without its proxies. */
  instances: number
  proxies: readonly string[]
  /** ID of the proxy that `plan` belongs to. */
  proxyId: string
  node: string
  /** True if the checks of this proxy, and of all others in `proxies`, are critical. */
  isDown: boolean
  index: number
  /** Index of the upstream in the registration; undefined if the registration lacks it. */
  upstream: number | undefined
  /** The services to which the registration has upstreams. */
  dialled: readonly ServiceName[]
  plan: SidecarPlan
  /**
   * Set if the caller is an ingress or API gateway. If the query has no URL (`origin`), `plan` is then the plan that a sidecar would have
   * in the gateway's place.
   */
  edge?: EdgeFacts
}

export interface PeerFacts {
  state: PeeringState
  index: number
  datacenter: string
  ways?: Peering['ways']
  hold?: Peering['hold']
  /** Set if the peering is a guest: a partner that runs no mesh and calls with client certificates. */
  guest?: Guest | undefined
  freshness: Freshness
  /** Names that the peer says it exports to us, with or without instances. */
  exports: readonly string[]
  /** The peer's trust bundle; undefined until the peer has sent one. */
  bundle: { trustDomain: string; exportedPartition: string; pems: readonly string[] } | undefined
}

/** Another admin partition. One that does not exist exports nothing. */
export interface PartitionFacts {
  isExported: (service: string) => boolean
  /** Returns a service's chain as the proxies of the asking partition get it. The result is not ok for a name that is not exported. */
  chain: (service: string) => CompiledChain
  hasGateway: () => boolean
  /** Counts the instances of a service that is open to the asking partition. */
  instances: (service: string) => ServingInstances
  /** The data for `why` from inside the other partition; set only if the user has permission to see it. */
  inside: WhyScene | undefined
}

export interface WhyScene {
  nowMs: number
  datacenter: string
  trustDomain: string
  /** The admin partition that is asked. */
  partition: string
  /** True if a host runs the shared sidecar process that `import --listen` needs. */
  opensPorts: boolean
  /** Index of an entry's last change; undefined if it does not exist. */
  indexOf(kind: ConfigEntryKind, name: string): number | undefined
  /** The service-intentions entry of a service; undefined if there is none. */
  intentionsEntry(service: string): IntentionsEntry | undefined
  /**
   * Returns an explanation and a next step if the intention for this caller has expired, if the call was revoked, or if the
   * Kubernetes resources that could share the service are suspended. Otherwise returns undefined.
   */
  endedShare(service: string, caller: Caller): { text: string; next: AdviceText } | undefined
  /** Returns the intentions of a name that also apply where a partner's call is routed to another service. */
  calledName(name: string): CalledName
  /** Describes a running proxy that cannot apply these intentions to the peer's calls to `target`. */
  incapableProxy?: IncapableProxy | undefined
  /** Returns the sameness group that a source is derived from, and the intentions whose revocation overrides that source, if any. */
  groupOf?(source: Intentions['sources'][number]): { group: string; revokedIn?: string | undefined } | undefined
  chain(service: string, localCaller?: ChainRequest['localCaller']): CompiledChain
  caller: CallerFacts | { missing: 'service' | 'sidecar' | 'gateway' } | undefined
  peer(name: string): PeerFacts | undefined
  imported(service: string, peer: string): ImportedFacts | undefined
  /** Returns undefined if no `imported-services` entry applies to the peer. */
  importDecision(caller: string, target: { service: string; peer: string }): ImportDecision | undefined
  /** The terms that a peer has sent for a local caller, as a sentence. */
  terms(service: string, peer: string, caller: string): string | undefined
  /** The quotas that a peer has sent for a local caller; empty if there are none. */
  quotas(service: string, peer: string, caller: string): string
  /** Peers to which a name is exported. */
  consumers(service: string): readonly string[]
  /** Peers that the exports name for a service, but with which there is no peering. */
  unknownConsumers(service: string): readonly string[]
  /** Partitions to which a name is exported. */
  partitionConsumers(service: string): readonly string[]
  /** Returns the upstreams and chains that a proxy in a consuming partition has for an exported name. */
  exportedPlan(service: string): { chain: CompiledChain; plan: SidecarPlan }
  foreign(partition: string): PartitionFacts
  /** Returns the sidecar of the called service. For a service without one, a terminating gateway that serves it takes that role. */
  calledSidecar(service: string): CalledSidecar | undefined
  links(service: string): readonly LinkFacts[]
  /** Returns a healthy mesh gateway, with the part of its plan that serves this service to this peer. */
  gateway(service: string, peer: string): { proxyId: string; plan: GatewayPlan } | 'missing' | 'down'
  /** Set if the caller is a guest, and a mesh gateway has reported that it has no usable server certificate for guests. */
  guestCertificateFailure?: { text: string; next: AdviceText; isExpired: boolean } | undefined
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
