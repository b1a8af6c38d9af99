/**
 * Compiles a snapshot (the configuration that the agent sends) into a plan, the form that the proxy routes and authorizes requests by. A
 * request uses the plan it started with. A change creates a new plan in which unchanged parts are the same objects, so that their TLS
 * contexts and connection pools stay valid. Contradictory resources (a peer's name in another trust domain, two owners of one SNI) are
 * refused and listed in `problems`; the rest of the plan works.
 */
import { changedKeys, patched } from '../../lib/collections/map-versions.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { compileIntentions, type Authorizer } from '../authorization/authorize.ts'
import {
  defaultBalance,
  defaultCircuitLimits,
  defaultOutlierLimits,
  defaultRetryLimits,
  type CircuitLimits,
  type OutlierLimits,
  type RetryLimits,
} from '../routing/balance-settings.ts'
import type { KeyedPlan } from '../balance/peer-instances.ts'
import type { Picker } from '../balance/picker.ts'
import { isHashing, pickerOf } from '../balance/policy.ts'
import { RequestHash } from '../balance/request-hash.ts'
import { RoundRobin } from '../balance/round-robin.ts'
import type { EdgeListener } from '../snapshot/edge-listener.ts'
import { importRefusal } from '../authorization/imports.ts'
import { compilePodRanges } from '../catalog/kubernetes.ts'
import { isHttpLike } from '../config/protocol.ts'
import { type RouteTables, compileRoutes, hasOwnLan, routeScopes } from './gateway-routes.ts'
import { Memo } from './memo.ts'
import { compileRoots, inboundRootsOf, rootsOf, type RootsPlan, type TrustedRoots } from './trusted-roots.ts'
import { compileRouting, type RoutingPlan } from '../routing/routing.ts'
import { isExternalSniOf } from '../names/sni.ts'
import {
  addressOf,
  isBehindGateways,
  names,
  type ChainResource,
  type Endpoint,
  type Endpoints,
  type GuestResource,
  type JwtProviderResource,
  type LinkedService,
  type NameResource,
  type Intentions,
  type Resource,
  type ResourceKind,
  type ResourceValue,
  type Reverse,
  type Self,
  type UpstreamResource,
} from '../snapshot/snapshot.ts'
import { partitionOfId, trustDomainOf } from '../names/spiffe.ts'
import { nameKey } from '../names/service-name.ts'
import { CalledName } from '../authorization/called-name.ts'

export type { RootsPlan }

/** The resources of a snapshot, by `resourceKey`. A deleted resource may be missing, or present with a null value. */
export type Resources = ReadonlyMap<string, Resource>

export function resourceKey(resource: { kind: string; name: string }): string {
  return `${resource.kind}/${resource.name}`
}

/** The keys of the resources that were added, removed or changed. Equal content always has an equal version. */
export function changedResources(before: Resources | undefined, after: Resources): string[] {
  return changedKeys(before, after, (a, b) => a.version === b.version && (a.value === null) === (b.value === null))
}

export interface EndpointsPlan {
  endpoints: readonly Endpoint[]
  picker: Picker
}

export interface UpstreamPlan extends EndpointsPlan {
  name: string
  resource: UpstreamResource
  /** Trust domain of the cluster that owns the service; empty while unknown. */
  trustDomain: string
  /** Trust domain and partition whose CA roots verify this upstream; empty while unknown. */
  realm: string
  spiffeIds: ReadonlySet<string>
  /** The only roots that may verify the server. */
  rootPems: readonly string[]
  /** Number of healthy instances behind endpoints that are gateways, if known. */
  instances?: number | undefined
  /** Set if the proxy chooses among these instances itself. */
  keyed?: KeyedPlan | undefined
  /** If the endpoints are this cluster's gateways: the addresses of the peer's gateways behind them. */
  behind?: readonly string[] | undefined
  isReverse?: boolean | undefined
  /** If the endpoints are this cluster's gateways: the IDs of their last hot restarts. A new ID drains the connections through them. */
  restarts?: readonly string[] | undefined
  /** Set if the upstream must not be dialled. */
  problem: UpstreamProblem | undefined
  /** Computes a request's hash, for load balancing policies that send equal hashes to the same endpoint. */
  hash: RequestHash | undefined
  limits: CircuitLimits
  outlier: OutlierLimits
  retry: RetryLimits
  /** Changes when existing connections must not be used any more. Changed endpoints do not affect it. */
  version: string
  endpointsVersion?: string
}

export interface UpstreamProblem {
  code: 'no-trust-bundle' | 'wrong-identity' | 'wrong-sni' | 'not-imported' | 'share-ended' | 'peer-unavailable'
  text: string
  /** For `peer-unavailable`: when the share expires. The peer may still be down then, and so cannot announce it. */
  expiresAt?: string | undefined
}

/** True if an operator, here or in the peer, has decided that the caller may not call. Such calls get status 403. */
export function isRefusal(problem: UpstreamProblem | undefined): problem is UpstreamProblem & { code: 'not-imported' | 'share-ended' } {
  return problem !== undefined && (problem.code === 'not-imported' || problem.code === 'share-ended')
}

/** Like `isRefusal`, but also true if the peer has reported that the caller has no share, and would deny its calls. */
export function isDenial(upstream: UpstreamPlan | undefined): boolean {
  return upstream !== undefined && (isRefusal(upstream.problem) || upstream.resource.shareEnd !== undefined)
}

export interface ChainPlan {
  name: string
  resource: ChainResource
  routing: RoutingPlan
  problems?: readonly string[]
}

export interface LinkedPlan {
  resource: LinkedService
  /** Plan that authorizes the callers of the linked service. Its upstreams are in the gateway's own plan. */
  plan: SidecarPlan
}

export interface SidecarPlan {
  kind: 'sidecar'
  revision: number
  self: Self
  authorizer: Authorizer
  /** The sources that the authorizer is compiled from. */
  intentions: Intentions['sources']
  /** The intentions of the exported names that are routed to this service, by lower-case name. */
  calledNames: ReadonlyMap<string, CalledName>
  /** True if the app speaks HTTP or gRPC, so that each request is authorized. Otherwise the connection is authorized as a whole. */
  l7: boolean
  /** CA roots of the local cluster and of every known peer, by realm (trust domain and partition). */
  roots: ReadonlyMap<string, RootsPlan>
  /** CA roots for callers, by realm: the proxy's own partition, and the partitions and peers to which this service is exported. */
  inboundRoots: ReadonlyMap<string, RootsPlan>
  /** Upstreams by resource name, such as `api` or `api?peer=east`. */
  upstreams: ReadonlyMap<string, UpstreamPlan>
  /** Discovery chains, by the name that the app dials. Their targets are in `upstreams`. */
  chains: ReadonlyMap<string, ChainPlan>
  /** The names that the sidecar has subscribed to, in order to call them without a registered upstream. */
  names: ReadonlyMap<string, NameResource>
  /** The real (not virtual) addresses whose connections are captured and sent into the mesh, as `host:port`. */
  captured: ReadonlySet<string>
  /** False if the address and port are outside the ranges of the mesh's pods (`PodRanges`), and so cannot belong to one. */
  mayBePod(address: string, port: number): boolean
  /** Providers that the intentions refer to, by name. */
  jwtProviders: ReadonlyMap<string, JwtProviderResource>
  /** `jwtProviders` and the providers of `calledNames`. */
  allJwtProviders: ReadonlyMap<string, JwtProviderResource>
  /** Listeners of an ingress or API gateway, which calls services like a sidecar but has no app. Empty for other proxies. */
  listeners: readonly EdgeListener[]
  /** The services that a terminating gateway links, by name. Empty for other proxies. */
  linked: ReadonlyMap<string, LinkedPlan>
  problems: readonly string[]
  /** The next compilation uses `resources` and `memo` to find out which parts it can reuse. */
  resources: Resources
  memo: Memo
}

export interface GatewayRoute extends EndpointsPlan {
  sni: string
  service: string
  peer: string
  /** For a route between partitions: the partition that the service is imported from, or `*` if it is exported to other partitions. */
  partition?: string | undefined
  scope: 'exported' | 'server' | 'internal' | 'imported' | 'peer-server'
  /** Set if TLS is terminated here: the upstream or chain that requests are routed to. */
  upstream?: string | undefined
  /** True if the peer's callers may ask for a subset. */
  keepsSubsets?: boolean | undefined
  /** True if the passed-through traffic is HTTP or gRPC. */
  hasRequests?: boolean | undefined
  /** Set while passed-through connections fail over: the service that gets them. */
  failover?: string | undefined
}

export interface ReversePlan extends Reverse {
  roots: RootsPlan
}

export interface GatewayPlan {
  kind: 'gateway'
  revision: number
  self: Self
  /** Routes at the WAN address, by lower-case SNI. */
  wan: ReadonlyMap<string, GatewayRoute>
  /** Routes at the listening address. Same as `wan` if there is only one address. */
  lan: ReadonlyMap<string, GatewayRoute>
  /** Routes at an address where callers of this cluster and of others arrive. */
  shared: ReadonlyMap<string, GatewayRoute>
  /** CA roots of the local cluster and of the peers that the gateway deals with, by realm (trust domain and partition). */
  roots: ReadonlyMap<string, RootsPlan>
  /** Upstreams for requests whose TLS ends here, by name. */
  upstreams: ReadonlyMap<string, UpstreamPlan>
  chains: ReadonlyMap<string, ChainPlan>
  /** The intentions of the exported names whose requests may go to another service, by lower-case name. */
  calledNames: ReadonlyMap<string, CalledName>
  /** Settings for reverse sessions (connections that a gateway behind NAT opens to receive calls), by peer. */
  reverse: ReadonlyMap<string, ReversePlan>
  /**
   * Guests (partners that call with client certificates), by name. They have no routes in `wan`, `lan` or `shared`, so an Envoy gateway
   * cannot serve them by accident.
   */
  guests: ReadonlyMap<string, GuestResource>
  /** The names of the upstreams and chains that speak HTTP, by lower-case name. */
  routable: ReadonlyMap<string, string>
  /** All endpoint lists by name, whether or not a route leads to them. */
  endpoints: ReadonlyMap<string, EndpointsPlan>
  /** The endpoint with this address, if any service has one, whether or not a route leads to it. */
  listed: (endpoint: Endpoint) => Endpoint | undefined
  problems: readonly string[]
  resources: Resources
  memo: Memo
}

export type Plan = SidecarPlan | GatewayPlan

/**
 * Compiles a complete set of resources, ended by a `sync`. The caller must not modify `resources` afterwards. Returns undefined if there is
 * no `self` resource, which means that the proxy is not registered.
 */
export function compile(resources: Resources, previous?: Plan, revision = 0): Plan | undefined {
  const memo = new Memo(previous?.memo)
  const changed = changedResources(previous?.resources, resources)
  const isOther = (key: string) => !patchedKinds.has(key.slice(0, key.indexOf('/')))
  const others = memo.store(
    'others',
    patched(memo.previous('others') as Resources | undefined, changed.filter(isOther), key => resources.get(key)),
  )
  // Read `self` from `resources`, because a process may adapt its value without changing its version.
  const self = valueOf(resources, 'self', allOf(others, 'self')[0]?.name ?? '')
  if (self === undefined) return undefined
  const compiler = new Compiler({ resources, others, changed, memo }, self.value, previous)
  const plan = self.value.kind === 'mesh-gateway' ? compiler.gateway(revision) : compiler.sidecar(revision)
  plan.memo.seal()
  return plan
}

interface Found<K extends ResourceKind> {
  name: string
  version: string
  value: ResourceValue<K>
}

function valueOf<K extends ResourceKind>(resources: Resources, kind: K, name: string): Found<K> | undefined {
  const resource = resources.get(`${kind}/${name}`)
  return resource === undefined || resource.value === null ? undefined : (resource as unknown as Found<K>)
}

/** Sorted by name, so that the result does not depend on the order of arrival. */
function allOf<K extends ResourceKind>(resources: Resources, kind: K): Found<K>[] {
  const found: Found<K>[] = []
  for (const resource of resources.values())
    if (resource.kind === kind && resource.value !== null) found.push(resource as unknown as Found<K>)
  return found.sort((a, b) => (a.name < b.name ? -1 : 1))
}

/** A proxy may have thousands of resources of these kinds. Only the changed ones are compiled. */
const patchedKinds: ReadonlySet<string> = new Set<ResourceKind>([
  'name',
  'upstream',
  'chain',
  'endpoints',
  'roots',
  'guest',
  'reverse',
  ...routeScopes,
])

interface Input {
  resources: Resources
  /** The resources that are not of `patchedKinds`. */
  others: Resources
  /** The keys of the resources that differ from those of the previous plan. */
  changed: readonly string[]
  memo: Memo
}

class Compiler {
  readonly #resources: Resources
  readonly #others: Resources
  readonly #previous: Plan | undefined
  readonly #changed: readonly string[]
  readonly #self: Self
  readonly #memo: Memo
  readonly #problems: string[] = []
  readonly #roots: TrustedRoots

  constructor({ resources, others, changed, memo }: Input, self: Self, previous: Plan | undefined) {
    this.#resources = resources
    this.#others = others
    this.#previous = previous?.self.kind === self.kind && previous.self.trustDomain === self.trustDomain ? previous : undefined
    this.#changed = this.#previous ? changed : [...resources.keys()]
    this.#self = self
    this.#memo = memo
    const roots = compileRoots(
      this.#previousRoots,
      this.#changedNames('roots'),
      name => valueOf(resources, 'roots', name),
      self.trustDomain,
    )
    this.#roots = memo.store('roots', roots)
    for (const { service, owner } of self.unreachable ?? []) {
      this.#problems.push(`service ${service}: unreachable, because ${owner} was registered first and differs only in case; rename one`)
    }
    for (const problem of roots.problems.values()) this.#problems.push(problem)
  }

  get #previousRoots(): TrustedRoots | undefined {
    return this.#previous && (this.#memo.previous('roots') as TrustedRoots)
  }

  sidecar(revision: number): SidecarPlan {
    const self = this.#self
    const previous = this.#previous as SidecarPlan | undefined
    const before = previous && { self: previous.self, roots: this.#previousRoots!, inbound: previous.inboundRoots }
    const inboundRoots = inboundRootsOf(self, this.#roots, before)
    const calledNames = this.#calledNames()
    const jwtProviders = new Map(allOf(this.#others, 'jwt-provider').map(({ name, value }) => [name, value]))
    return {
      kind: 'sidecar',
      revision,
      self,
      ...this.#authorizer(inboundRoots),
      calledNames,
      l7: isHttpLike(self.protocol),
      roots: this.#roots.accepted,
      inboundRoots,
      upstreams: this.#upstreams(),
      chains: this.#chains(),
      names: patched(previous?.names, this.#changedNames('name'), name => valueOf(this.#resources, 'name', name)?.value),
      ...this.#memo.part('captured', this.#version('captured', self.service), () => {
        const { addresses, podRanges = [] } = valueOf(this.#resources, 'captured', self.service)?.value ?? {}
        return { captured: new Set(addresses), mayBePod: compilePodRanges(podRanges) }
      }),
      jwtProviders,
      allJwtProviders: new Map([...calledNames.values(), { jwtProviders }].flatMap(each => [...each.jwtProviders])),
      listeners: allOf(this.#others, 'listener').map(({ value }) => value),
      linked: this.#linked(),
      problems: this.#problems,
      resources: this.#resources,
      memo: this.#memo,
    }
  }

  gateway(revision: number): GatewayPlan {
    const self = this.#self
    const previous = this.#previous as GatewayPlan | undefined
    const upstreams = this.#upstreams()
    const chains = this.#chains()
    const endpoints = this.#endpoints()
    const peers = new Set([...this.#changedNames('reverse'), ...this.#peersWithOtherRoots()])
    const reverse = patched(previous?.reverse, peers, peer => {
      const [found, roots] = [valueOf(this.#resources, 'reverse', peer), rootsOf(this.#roots, peer)]
      return found && roots && { ...found.value, roots }
    })
    const { wan, lan, shared } = this.#routes(peers, { upstreams, chains, endpoints, reverse })
    return {
      kind: 'gateway',
      revision,
      self,
      wan: hasOwnLan(self) ? wan : shared,
      lan: hasOwnLan(self) ? lan : shared,
      shared,
      roots: this.#roots.accepted,
      upstreams,
      chains,
      calledNames: this.#calledNames(),
      reverse,
      guests: patched(previous?.guests, this.#changedNames('guest'), name => valueOf(this.#resources, 'guest', name)?.value),
      routable: new Map(
        [...upstreams.values(), ...chains.values()].flatMap(({ name, resource }) =>
          isHttpLike(resource.protocol) ? [[nameKey(name), name]] : [],
        ),
      ),
      endpoints,
      listed: previous?.endpoints === endpoints ? previous.listed : endpointFinder(endpoints),
      problems: this.#problems,
      resources: this.#resources,
      memo: this.#memo,
    }
  }

  #routes(
    changedPeers: ReadonlySet<string>,
    { upstreams, chains, endpoints, reverse }: Pick<GatewayPlan, 'upstreams' | 'chains' | 'endpoints' | 'reverse'>,
  ): RouteTables {
    const keys = routeScopes.flatMap(scope => this.#changed.filter(key => key.startsWith(`${scope}/`)))
    const changes = { keys, peers: changedPeers, endpoints: new Set(this.#changedNames('endpoints')) }
    const tables = compileRoutes(this.#previous && (this.#memo.previous('routes') as RouteTables), changes, {
      self: this.#self,
      resourceOf: key => {
        const scope = key.slice(0, key.indexOf('/')) as GatewayRoute['scope']
        const found = valueOf(this.#resources, scope, key.slice(scope.length + 1))
        return found && { ...found, scope }
      },
      passesTo: peer => this.#self.passesToPeers === true || reverse.get(peer)?.wasReverse === true,
      rootsOf: peer => rootsOf(this.#roots, peer),
      routableNames: new Set([...upstreams.keys(), ...chains.keys()]),
      endpoints,
    })
    for (const problems of tables.problems.values()) this.#problems.push(...problems)
    return this.#memo.store('routes', tables)
  }

  /** Includes a peer whose own resource is unchanged, because another one has claimed or released its realm. */
  #peersWithOtherRoots(): string[] {
    const [before, after] = [this.#previousRoots?.accepted, this.#roots.accepted]
    return changedKeys(before, after).flatMap(realm => [before, after].flatMap(roots => roots?.get(realm)?.peer ?? []))
  }

  /** Each service is compiled from its own resources alone, so that no rule or token provider of another one applies to it. */
  #linked(): Map<string, LinkedPlan> {
    const linked = new Map<string, LinkedPlan>()
    const { draining, partition } = this.#self
    const called = [...this.#others.keys()].filter(key => key.startsWith(`intentions/${names.called('')}`))
    for (const { name, version, value } of allOf(this.#others, 'linked')) {
      const roots = Array.from(this.#roots.offered.keys(), each => `roots/${each}`)
      const keys = [...roots, ...called, `intentions/${name}`, ...value.jwtProviders.map(each => `jwt-provider/${each}`)]
      const own = keys.flatMap(key => this.#resources.get(key) ?? [])
      const part = this.#memo.part<LinkedPlan>(`linked/${name}`, [version, draining, ...own.map(each => each.version)].join(), before => {
        const self: Resource = { kind: 'self', name, version, value: { ...value.self, draining, ...(partition && { partition }) } }
        const resources = new Map([self, ...own].map(each => [resourceKey(each), each]))
        return { resource: value, plan: compile(resources, before?.plan) as SidecarPlan }
      })
      linked.set(name, part)
    }
    return linked
  }

  #calledNames(): ReadonlyMap<string, CalledName> {
    const prefix = names.called('')
    const changed = this.#changedNames('intentions').flatMap(name => (name.startsWith(prefix) ? name.slice(prefix.length) : []))
    return patched(this.#previous?.calledNames, changed, name => {
      const found = valueOf(this.#resources, 'intentions', names.called(name))
      return found && new CalledName(found.value.sources, found.value)
    })
  }

  #changedNames(kind: ResourceKind): string[] {
    const prefix = `${kind}/`
    return this.#changed.filter(key => key.startsWith(prefix)).map(key => key.slice(prefix.length))
  }

  #version(kind: ResourceKind, name: string): string {
    return valueOf(this.#resources, kind, name)?.version ?? ''
  }

  #authorizer(peers: ReadonlyMap<string, RootsPlan>): Pick<SidecarPlan, 'authorizer' | 'intentions'> {
    const self = this.#self
    const intentions = valueOf(this.#resources, 'intentions', self.service)
    // A missing `intentions` resource differs from an empty one: if it is missing, all callers are denied.
    if (intentions === undefined && self.kind === 'sidecar')
      this.#problems.push(`intentions ${self.service}: missing; every caller is denied`)
    const defaultAction = intentions === undefined ? 'deny' : self.defaultAction
    const httpLike = isHttpLike(self.protocol)
    const rulesVersion = JSON.stringify([
      intentions?.version,
      defaultAction,
      self.deniedByDefault,
      httpLike,
      self.trustDomain,
      self.partition,
      self.inboundPartitions,
    ])
    const sources = intentions?.value.sources ?? []
    const previous = this.#previous as SidecarPlan | undefined
    const isUnchanged =
      this.#memo.previous('rules') === this.#memo.store('rules', rulesVersion) &&
      changedKeys(previous?.inboundRoots, peers, (a, b) => a.peer === b.peer).length === 0
    const authorizer =
      previous && isUnchanged
        ? previous.authorizer
        : compileIntentions(sources, {
            localTrustDomain: self.trustDomain,
            localPartition: self.partition,
            partitions: self.inboundPartitions,
            peers,
            defaultAction,
            deniedByDefault: self.deniedByDefault,
            httpLike,
          })
    return { authorizer, intentions: sources }
  }

  #endpoints(): ReadonlyMap<string, EndpointsPlan> {
    return this.#patch<EndpointsPlan & { picker: RoundRobin }>('endpoints', this.#changedNames('endpoints'), (name, before) => {
      const endpoints = valueOf(this.#resources, 'endpoints', name)?.value.endpoints
      return endpoints && { endpoints, picker: new RoundRobin(endpoints, before?.picker) }
    })
  }

  #chains(): ReadonlyMap<string, ChainPlan> {
    const chains = patched(this.#previous?.chains, this.#changedNames('chain'), name => {
      const resource = valueOf(this.#resources, 'chain', name)?.value
      const problems: string[] = []
      return resource && { name, resource, routing: compileRouting(resource.chain, problems), problems }
    })
    for (const { name, problems = [] } of chains.values()) for (const problem of problems) this.#problems.push(`chain ${name}: ${problem}`)
    return chains
  }

  #upstreams(): ReadonlyMap<string, UpstreamPlan> {
    const previous = this.#previous?.upstreams
    const stale = this.#changedNames('upstream')
    const users = this.#endpointUsers(new Set(stale))
    for (const name of this.#changedNames('endpoints')) for (const user of users.get(name) ?? []) stale.push(user)
    const [roots, formerRoots] = [this.#roots, this.#previousRoots]
    if (previous?.size && changedKeys(formerRoots!.accepted, roots.accepted).length > 0)
      previous.forEach(({ resource: { peer } }, name) => rootsOf(roots, peer) !== rootsOf(formerRoots!, peer) && stale.push(name))
    const withOtherProblem: string[] = []
    const upstreams = patched(previous, stale, name => {
      const [found, before] = [valueOf(this.#resources, 'upstream', name), previous?.get(name)]
      const upstream = found && compileUpstream(found, rootsOf(roots, found.value.peer), this.#resources, before)
      if (upstream?.problem !== before?.problem) withOtherProblem.push(name)
      return upstream
    })
    const problems = this.#patch('upstream-problems', withOtherProblem, name => upstreams.get(name)?.problem)
    problems.forEach((problem, name) => {
      if (!isRefusal(problem) && problem.code !== 'peer-unavailable') this.#problems.push(`upstream ${name}: ${problem.text}`)
    })
    return upstreams
  }

  /** Returns the names of the upstreams that use each list of endpoints, so that a changed list costs no visit to the other upstreams. */
  #endpointUsers(changed: ReadonlySet<string>): ReadonlyMap<string, readonly string[]> {
    const found = [...changed].flatMap(name => valueOf(this.#resources, 'upstream', name) ?? [])
    const joined = Map.groupBy(found, ({ value }) => value.endpoints)
    const left = [...changed].flatMap(name => this.#previous?.upstreams.get(name)?.resource.endpoints ?? [])
    return this.#patch<readonly string[]>('endpoint-users', [...joined.keys(), ...left], (list, before = []) => {
      const users = before.filter(name => !changed.has(name)).concat(joined.get(list)?.map(({ name }) => name) ?? [])
      return users.length > 0 ? users : undefined
    })
  }

  /** Like `patched`, for a map that the memo passes to the next compilation. */
  #patch<T>(part: string, keys: string[], build: (key: string, before: T | undefined) => T | undefined): ReadonlyMap<string, T> {
    const before = this.#previous && (this.#memo.previous(part) as ReadonlyMap<string, T>)
    const after = patched(before, keys, key => build(key, before?.get(key)))
    return this.#memo.store(part, after)
  }
}

/** A closure made inside the compiler would keep the compiler, and through it every earlier plan, in memory. */
function endpointFinder(lists: GatewayPlan['endpoints']): GatewayPlan['listed'] {
  let listed: Map<string, Endpoint> | undefined
  return endpoint => {
    listed ??= new Map([...lists.values()].flatMap(list => list.endpoints).map(each => [addressOf(each), each]))
    return listed.get(addressOf(endpoint))
  }
}

/** Returns `before` if nothing has changed. The picker keeps its state when endpoints or settings change. */
function compileUpstream(
  found: Found<'upstream'>,
  owner: RootsPlan | undefined,
  resources: Resources,
  before: UpstreamPlan | undefined,
): UpstreamPlan {
  const { name, value } = found
  // A root rotation recompiles every upstream of a cluster, and changes none of their identities.
  const isVerified = before?.resource === value && before.problem === undefined && before.realm === owner?.realm
  const problem = isVerified ? undefined : upstreamProblem(value, owner)
  const version = `${found.version}/${owner?.version ?? ''}/${problem?.text ?? ''}`
  // A refused upstream keeps its listener but gets no endpoints, so that the app gets an error instead of a refused connection.
  const { value: source, version: endpointsVersion = '' } = (problem ? undefined : valueOf(resources, 'endpoints', value.endpoints)) ?? {}
  const hasSameEndpoints = before?.endpointsVersion === endpointsVersion
  if (hasSameEndpoints && before.version === version) return before
  if (hasSameEndpoints && isVerified) return { ...before, rootPems: owner.pems, version }
  const endpoints = source?.endpoints ?? []
  const balance = value.balance ?? defaultBalance
  const keyed = source?.keyed && keyedPlanOf(source.keyed, value)
  const { policy, hashPolicies } = keyed?.balance ?? balance
  const keepsPicker = hasSameEndpoints && isSameJson(before.resource.balance, value.balance)
  return {
    name,
    resource: value,
    trustDomain: owner?.trustDomain ?? '',
    realm: owner?.realm ?? '',
    spiffeIds: new Set(problem === undefined ? value.spiffeIds : []),
    // Give an upstream that no import allows no CA roots, so that its open connections are closed instead of drained.
    rootPems: problem?.code === 'not-imported' ? [] : (owner?.pems ?? []),
    endpoints,
    instances: keyed ? Object.keys(keyed.weights).length : source?.instances,
    keyed,
    behind: source?.behind,
    isReverse: source?.isReverse,
    restarts: source?.restarts,
    picker: keepsPicker ? before.picker : pickerOf(endpoints, balance, before?.picker),
    problem,
    hash: isHashing(policy) && hashPolicies.length > 0 ? new RequestHash(hashPolicies) : undefined,
    limits: value.limits ?? defaultCircuitLimits,
    // Gateways should not be ejected for errors of the apps behind them, so outlier detection is off for gateways unless configured.
    outlier: value.passiveHealthCheck ?? { ...defaultOutlierLimits, enabled: !isBehindGateways(value) },
    retry: value.retry ?? defaultRetryLimits,
    version,
    endpointsVersion,
  }
}

/** The caller's own policy replaces the exporter's. A peer's instances have no locality, and only the caller can ask for a slow start. */
function keyedPlanOf(
  { weights, balance: exported, caller = '' }: NonNullable<Endpoints['keyed']>,
  { balance: own, hasOwnPolicy }: UpstreamResource,
): KeyedPlan {
  const chosen = (hasOwnPolicy ? own : exported) ?? defaultBalance
  const hashPolicies = chosen.hashPolicies.map(each => (each.field === 'source_ip' ? Object.assign({}, each, { name: caller }) : each))
  return { weights, balance: { ...chosen, hashPolicies, slowStartMs: own?.slowStartMs ?? 0, near: undefined } }
}

/** Why this upstream must not be dialled; undefined if it may be. Its identities and SNI must belong to the cluster that owns it. */
function upstreamProblem(resource: UpstreamResource, owner: RootsPlan | undefined): UpstreamProblem | undefined {
  const { service, peer, sni, spiffeIds, refusedCaller, shareEnd, outage } = resource
  if (refusedCaller !== undefined) return { code: 'not-imported', text: importRefusal(refusedCaller, resource) }
  if (shareEnd !== undefined && spiffeIds.length === 0) return { code: 'share-ended', text: `cannot call ${service}@${peer}: ${shareEnd}` }
  if (outage !== undefined) {
    const text = `cannot call ${service}@${peer} now: ${peer} has no running gateway, or no instance of it; try again later`
    return { code: 'peer-unavailable', text, ...outage }
  }
  if (owner === undefined) {
    return { code: 'no-trust-bundle', text: `no trust bundle of ${peer === '' ? 'our own cluster' : `peer ${peer}`} yet` }
  }
  const { trustDomain, realm, exportedPartition } = owner
  const foreign = spiffeIds.find(id => trustDomainOf(id) !== trustDomain || (peer !== '' && partitionOfId(id) !== exportedPartition))
  if (foreign !== undefined) return { code: 'wrong-identity', text: `the identity ${foreign} is not in the trust domain ${realm}` }
  if (spiffeIds.length === 0) return { code: 'wrong-identity', text: 'no identity to verify' }
  if (owner.peer !== '' && !isExternalSniOf(sni, trustDomain, service, exportedPartition)) {
    return { code: 'wrong-sni', text: `the SNI ${sni} does not have the external form in the trust domain ${realm}` }
  }
  return undefined
}
