/**
 * The state of one xDS stream: the client's subscriptions, the versions that it has, and what to send next. Updates are ordered so that a
 * cluster is usable before a route points to it, and is removed only after the last such route.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { resourceTypes, type ResourceType } from '../../../mesh/envoy/forms.ts'
import type { DiscoveryRequest, DiscoveryResponse, Versioned } from '../../../wire/envoy/discovery.ts'
import { StaleGuards, type Sent } from './stale-guards.ts'

export const exchangeLimits = {
  /** Maximum number of resources of one type that a stream may subscribe to. */
  names: 100_000,
  /** Maximum number of responses per type that are tracked until their ACK or NACK. */
  unanswered: 1000,
  /** Longest wait for the ACK of one step. Envoy withholds it while a cluster is warming, and new intentions must not wait long. */
  stepMs: 2000,
  /**
   * Longest wait for the ACK of the clusters before resources that carry no intentions are sent. Calls fail on a route whose cluster is
   * still warming, and Envoy allows warming to take 15 s.
   */
  warmingMs: 20_000,
  /**
   * How long removed clusters are retained. Envoy serves the connections of a replaced listener for ten minutes, with their old routes and
   * clusters.
   */
  drainMs: 660_000,
} as const

export type Resources = Readonly<Record<ResourceType, ReadonlyMap<string, Versioned>>>

export interface ExchangeOptions {
  isDelta: boolean
  clock: Clock
  /** Returns false on backpressure. Nothing more is then sent until `resume` is called. */
  send(response: DiscoveryResponse): boolean
  /** Builds a ClusterLoadAssignment without endpoints. */
  noEndpoints(cluster: string): Versioned
  /** Builds a route table that serves no request. */
  noRoutes(name: string): Versioned
  onAnswer(type: ResourceType, error: string | undefined): void
}

class Subscription {
  isWildcard = false
  names = new Set<string>()
  /** The resources that the client has, by name. Only the version is known for those from an earlier stream. */
  readonly held = new Map<string, Versioned | Pick<Versioned, 'version'>>()
  /** Whether a response is due even without resources, as it is for the first wildcard request of a type. */
  isOwed = false
  /** The nonce of the last response, and when the wait began. Cleared by its ACK or NACK. */
  awaited: { nonce: string; sinceMs: number } | undefined
  /** The resources of each response that awaits its ACK or NACK, by nonce. */
  readonly sent = new Map<string, readonly Sent[]>()
  /** Names of the resources in a rejected response, until a response with them is accepted. */
  readonly refused = new Set<string>()
  /**
   * Removes a listener or empties a route table if the Envoy would otherwise keep its outdated access rules. Set only for these two types.
   */
  guards: StaleGuards | undefined
}

const types = new Map<string, ResourceType>(Object.entries(resourceTypes).map(([type, name]) => [name, type as ResourceType]))
const isListed = (type: ResourceType) => type === 'cluster' || type === 'listener'

export class Exchange {
  /** Set for a gRPC client, which requests a cluster only when a route points to it. */
  asksForListenersFirst = false
  readonly #options: ExchangeOptions
  readonly #subscriptions = new Map<ResourceType, Subscription>()
  #resources: Resources | undefined
  #nonce = 0
  #isBlocked = false
  #timer: Timer | undefined
  /** When the first resources were available, and when a listener was last replaced or removed. */
  #beganMs: number | undefined
  #replacedMs = -Infinity
  /** For each cluster that left the configuration: the earliest time at which to remove it from the client. */
  readonly #removals = new Map<string, number>()
  #removalTimer: Timer | undefined

  constructor(options: ExchangeOptions) {
    this.#options = options
  }

  /** Handles a discovery request. Throws if it exceeds the limits, and ignores unknown resource types. */
  receive(request: DiscoveryRequest): void {
    const type = types.get(request.typeName)
    if (type === undefined) return
    const subscription = this.#subscriptions.get(type) ?? this.#subscribe(type, request)
    if (this.#options.isDelta) this.#change(subscription, request)
    else this.#replace(subscription, request)
    if (subscription.names.size + subscription.held.size > 2 * exchangeLimits.names)
      throw new MeshError('invalid', `a stream may ask for ${exchangeLimits.names} resources of a type`)
    if (request.nonce === subscription.awaited?.nonce) subscription.awaited = undefined
    const answered = subscription.sent.get(request.nonce) ?? []
    subscription.guards?.answered(answered, request.error)
    for (const { name } of answered) {
      if (request.error !== undefined) subscription.refused.add(name)
      else if (!subscription.guards?.isClosed(name)) subscription.refused.delete(name)
    }
    subscription.sent.delete(request.nonce)
    if (request.nonce !== '') this.#options.onAnswer(type, request.error)
    this.#flush()
  }

  update(resources: Resources): void {
    this.#resources = resources
    this.#beganMs ??= this.#options.clock.monotonicMs()
    for (const name of this.#removals.keys()) if (resources.cluster.has(name)) this.#removals.delete(name)
    this.#flush()
  }

  /** The number of current resources that were part of a response which the client rejected. */
  get refused(): number {
    const present = (type: ResourceType, { refused }: Subscription) => [...refused].filter(name => this.#resources?.[type].has(name)).length
    return [...this.#subscriptions].reduce((sum, each) => sum + present(...each), 0)
  }

  /**
   * Whether the client has accepted the current listeners, route tables and endpoints. A rejected listener or route table counts once
   * `StaleGuards` has removed or emptied it.
   */
  get isApplied(): boolean {
    const resources = this.#resources
    const isApplied = (type: ResourceType) => {
      const subscription = this.#subscriptions.get(type)
      if (subscription === undefined) return type !== 'listener'
      const { held, names, isWildcard, sent, guards } = subscription
      const present = guards?.apply(resources![type]) ?? resources![type]
      const isHeld = (name: string) => held.get(name)?.version === present.get(name)?.version
      const wanted = isWildcard ? [...present.keys(), ...held.keys()] : [...names].filter(name => present.has(name))
      return sent.size === 0 && wanted.every(isHeld)
    }
    return resources !== undefined && (['listener', 'routes', 'endpoints'] as const).every(isApplied)
  }

  resume(): void {
    this.#isBlocked = false
    this.#flush()
  }

  close(): void {
    this.#resources = undefined
    this.#removalTimer?.cancel()
    this.#timer?.cancel()
  }

  #subscribe(type: ResourceType, { names, held }: DiscoveryRequest): Subscription {
    const subscription = new Subscription()
    subscription.isWildcard = subscription.isOwed = isListed(type) && (names.length === 0 || names.includes('*'))
    for (const [name, version] of Object.entries(held)) subscription.held.set(name, { version })
    if (type === 'listener') subscription.guards = new StaleGuards(held)
    if (type === 'routes') subscription.guards = new StaleGuards(held, name => this.#options.noRoutes(name))
    // The earlier stream may have replaced a listener that is still draining.
    if (type === 'listener' && subscription.held.size > 0) this.#replacedMs = this.#options.clock.monotonicMs()
    this.#subscriptions.set(type, subscription)
    return subscription
  }

  /** Applies a delta request. A name that is subscribed again is sent again, unless the request states the version that the client has. */
  #change(subscription: Subscription, { names, dropped, held }: DiscoveryRequest): void {
    for (const name of [...dropped, ...names]) if (!Object.hasOwn(held, name)) subscription.held.delete(name)
    for (const name of dropped) subscription.names.delete(name)
    for (const name of names) subscription.names.add(name)
  }

  #replace(subscription: Subscription, { names }: DiscoveryRequest): void {
    if (subscription.isWildcard) return
    subscription.names = new Set(names)
    for (const name of subscription.held.keys()) if (!subscription.names.has(name)) subscription.held.delete(name)
  }

  #flush(): void {
    if (this.#resources === undefined || this.#isBlocked) return
    this.#send('secret')
    // A changed cluster stays in warming until it gets its endpoints again, so resend them.
    for (const { name } of this.#send('cluster', 'parts')) this.#subscriptions.get('endpoints')?.held.delete(name)
    this.#send('endpoints')
    if (this.#awaits('cluster')) return
    if (this.#awaits('cluster', exchangeLimits.warmingMs)) {
      for (const type of ['listener', 'routes'] as const) this.#send(type, 'rules')
      return
    }
    this.#send('cluster')
    this.#send('listener', 'removals')
    this.#send('routes')
    if (!this.#awaits('listener') && !this.#awaits('routes')) this.#send('cluster', 'removals')
  }

  #awaits(type: ResourceType, timeoutMs: number = exchangeLimits.stepMs): boolean {
    const { clock } = this.#options
    const subscription = this.#subscriptions.get(type)
    // An Envoy that connects while a cluster is warming subscribes to clusters only once warming has finished.
    const sinceMs =
      subscription?.awaited?.sinceMs ?? (type === 'cluster' && !subscription && !this.asksForListenersFirst ? this.#beganMs! : -Infinity)
    const leftMs = sinceMs + timeoutMs - clock.monotonicMs()
    if (leftMs <= 0) return false
    this.#timer?.cancel()
    this.#timer = clock.after(leftMs + 1, () => this.#flush())
    return true
  }

  /**
   * Sends the changed resources of a type, and returns them. `step` modifies the selection:
   * - `parts`: skip composed (aggregate) clusters, except in the first response.
   * - `rules`: send only resources with intentions.
   * - `removals`: also remove deleted resources. The client itself drops those that no cluster or listener refers to any more.
   */
  #send(type: ResourceType, step?: 'parts' | 'rules' | 'removals'): Versioned[] {
    const subscription = this.#subscriptions.get(type)
    if (subscription === undefined) return []
    const { held, names, isWildcard } = subscription
    const present = subscription.guards?.apply(this.#resources![type]) ?? this.#resources![type]
    const changed: Versioned[] = []
    for (const name of isWildcard ? present.keys() : names) {
      // Answer with empty endpoints, or a removed cluster would warm for 15 s and delay the others.
      const resource = present.get(name) ?? (type === 'endpoints' && !held.has(name) ? this.#options.noEndpoints(name) : undefined)
      if (resource === undefined || held.get(name)?.version === resource.version) continue
      // A first state-of-the-world response must be complete, because it removes whatever it omits.
      if (step === 'rules' && !resource.hasRules && (this.#options.isDelta || !subscription.isOwed)) continue
      if (step === 'parts' && resource.isComposed && !subscription.isOwed) continue
      if (type === 'listener' && held.has(name)) this.#replacedMs = this.#options.clock.monotonicMs()
      changed.push(resource)
      held.set(name, resource)
    }
    const gone = step === 'removals' ? [...held.keys()].filter(name => !present.has(name)) : []
    if (type === 'listener' && gone.length > 0) this.#replacedMs = this.#options.clock.monotonicMs()
    const removed = type === 'cluster' && gone.length > 0 ? this.#unused(gone) : gone
    for (const name of removed) held.delete(name)
    if (changed.length + removed.length === 0 && !subscription.isOwed) return changed
    subscription.isOwed = false
    const isWhole = !this.#options.isDelta && isListed(type)
    // Send route tables and secrets one by one: Envoy stops at the first that it rejects, and a later one may have the intentions or its
    // certificate.
    const goesAlone = type === 'routes' || type === 'secret'
    const parts = isWhole ? [[...held.values()] as Versioned[]] : goesAlone ? changed.map(each => [each]) : [changed]
    for (const resources of parts) {
      const nonce = String((this.#nonce += 1))
      subscription.awaited = { nonce, sinceMs: subscription.awaited?.sinceMs ?? this.#options.clock.monotonicMs() }
      if (subscription.sent.size < exchangeLimits.unanswered)
        subscription.sent.set(
          nonce,
          resources.map(({ name, version, json }) => ({ name, version, json })),
        )
      if (!this.#options.send({ typeName: resourceTypes[type], nonce, resources, removed })) this.#isBlocked = true
    }
    return changed
  }

  /** Returns the clusters that no connection of a replaced listener can still need, and schedules the removal of the others. */
  #unused(clusters: readonly string[]): string[] {
    const { clock } = this.#options
    const nowMs = clock.monotonicMs()
    for (const name of clusters) if (!this.#removals.has(name)) this.#removals.set(name, this.#replacedMs + exchangeLimits.drainMs)
    const unused = clusters.filter(name => this.#removals.get(name)! <= nowMs)
    for (const name of unused) this.#removals.delete(name)
    const nextMs = [...this.#removals.values()].reduce((first, each) => Math.min(first, each), Infinity)
    this.#removalTimer?.cancel()
    if (nextMs > nowMs && nextMs < Infinity) this.#removalTimer = clock.after(nextMs - nowMs + 1, () => this.#flush())
    return unused
  }
}
