/**
 * A sidecar: wires together the control-plane client, the inbound mTLS listener, the upstream listeners, exposed paths and the admin
 * server. The plan, the certificate and the JWT keys form a binding, which is replaced as a whole when any of them changes.
 */
import { prepareResets } from '../lib/node-internals/abortive-close.ts'
import { CpuBudget } from './io/cpu-budget.ts'
import type { Socket } from 'node:net'
import { messageOf } from '../lib/errors.ts'
import { clientOnlyService } from '../mesh/catalog/client-only.ts'
import type { SidecarPlan } from '../mesh/plan/plan.ts'
import { names } from '../mesh/snapshot/snapshot.ts'
import { NameListeners, type ByNameParts, type NameListenerOptions } from './by-name/name-listeners.ts'
import { NameResolver } from './by-name/name-resolver.ts'
import { RevocableSockets } from './by-name/revocable-sockets.ts'
import type { Capture } from './capture/capture.ts'
import { bindSidecar, type SidecarBinding } from './control/binding.ts'
import { Expose } from './inbound/expose.ts'
import type { Http1Limits } from './http1/limits.ts'
import type { Http2Limits } from './http2/limits.ts'
import type { DialApp } from './inbound/app-dialer.ts'
import type { CallerObserver } from './inbound/caller-observer.ts'
import { Inbound } from './inbound/inbound.ts'
import { drainTimes } from './drain-times.ts'
import { ProviderKeys } from './keys/provider-keys.ts'
import { Listener } from './sockets/listener.ts'
import { RebindingListener } from './sockets/rebinding-listener.ts'
import type { Via } from './telemetry/metrics.ts'
import { Outbound, type UpstreamPort } from './outbound/outbound.ts'
import { ProxyBase, type ProxyOptions, type RunningProxy, type SharedOptions } from './proxy-base.ts'
import type { Upstream } from './upstream/upstream.ts'
import { sidecarView } from './admin-views.ts'
import type { ProxyIdentity } from './identity/tls.ts'
import { AppAddress, type AppAddressOptions } from './inbound/app-address.ts'

export interface SidecarOptions extends AppAddressOptions, ProxyOptions, NameListenerOptions {
  limits?: Partial<Http1Limits & Http2Limits>
  /** While this returns true, new connections are refused, so that callers try other instances. */
  refusesCallers?: (() => boolean) | undefined
  observer?: CallerObserver | undefined
}

export interface RunningSidecar extends RunningProxy {
  /** The port of the inbound listener (`public`), of the `http proxy`, or of an upstream, by name. */
  port(name: string): number | undefined
  /** Like `beginDrain`, before `drainInbound`. */
  beginInboundDrain(limitMs: number): Promise<number>
  /** Asks callers to leave, and resolves when none is connected or after `limitMs`. The app can still make calls. */
  drainInbound(limitMs?: number): Promise<void>
  /** Returns the number of open inbound mTLS connections. */
  callers(): number
  /** The port of the app. In a pod, it may change with a Kubernetes Service. */
  appPort(): number | undefined
  /** Like `drainInbound`, and closes the public port. */
  endInbound(limitMs: number): Promise<void>
  /** Resolves when no connection is open, or after `limitMs`. Use it to deliver the last bytes of an app that has exited. */
  idle(limitMs: number): Promise<void>
}

export async function startSidecar(options: SidecarOptions): Promise<RunningSidecar> {
  const sidecar = new Sidecar(options)
  await sidecar.start()
  return sidecar
}

/** Hooks for a sidecar that runs inside its app's process. */
export interface AppLink {
  dialApp: DialApp
  countOutbound: (via: Via) => void
}

/** The listener directions whose requests go to the app. */
const doorsToApp = ['inbound', 'expose'] as const

export class Sidecar extends ProxyBase implements RunningSidecar {
  readonly resolver: NameResolver
  readonly #byName: ByNameParts
  #nameListeners: NameListeners
  readonly #isClientOnly: boolean
  readonly #observer: CallerObserver | undefined
  #capture: Capture | undefined
  /** Resolves when the transparent proxy code is loaded. Set by the first plan in transparent mode. */
  #captureLoaded: Promise<void> | undefined
  readonly #inbound: Inbound
  readonly #outbound: Outbound
  readonly #appAddress: AppAddress
  readonly #expose: Expose
  readonly #keys: ProviderKeys
  #binding: SidecarBinding | undefined
  /** True while the public port stays closed because the JWT keys of the first plan are still being fetched. */
  #awaitsKeys = false
  /** True once the sidecar has tried to bind each port of its first plan. */
  #applied = false
  readonly #publicListener = new RebindingListener(at => {
    const onConnection = (socket: Socket) => void (this.#capture?.takesPlaintext(socket) || this.#inbound.accept(socket))
    const listener = new Listener({ at, purpose: 'public', logger: this.logger, sockets: this.sockets, onConnection })
    listener.whenListening(() => this.checkReady())
    return listener
  })

  constructor(options: SidecarOptions & SharedOptions, link?: AppLink) {
    super('sidecar', { ...options, kind: 'sidecar' })
    const { metrics, recorder, logger, sockets, connections, partners } = this
    const limits = options.limits ? { limits: options.limits } : {}
    // Each kind of connection gets its own CPU budget, so that a session's pings do not wait behind thousands of clients.
    const newBudget = () => options.shared && new CpuBudget()
    this.#appAddress = new AppAddress(options)
    this.#inbound = new Inbound({
      binding: () => this.#binding,
      metrics,
      recorder,
      logger,
      ...limits,
      connections: connections.group('inbound'),
      quotaCounters: this.quotaCounters,
      partners,
      earliestMs: () => this.control.earliestMs(),
      refusesCallers: options.refusesCallers,
      isInPod: options.isInPod,
      observer: options.observer,
      callerBudget: newBudget(),
      appBudget: newBudget(),
      dialApp: link?.dialApp,
      appAddress: this.#appAddress,
      onAppUnreachable: () => this.#binding?.plan.self.isManaged && this.control.requestAppCheck(),
      onDefaultDecision: caller => this.control.noteDefaultCall(caller),
    })
    this.#outbound = new Outbound({
      metrics,
      recorder,
      logger,
      sockets,
      connections,
      ...limits,
      partners,
      countConnection: link?.countOutbound,
      hasSpares: link !== undefined,
      cpuBudget: newBudget(),
    })
    this.resolver = new NameResolver(this.control, this.#outbound, logger, this.recorder)
    const cpuBudget = newBudget()
    this.#byName = {
      resolver: this.resolver,
      outbound: this.#outbound,
      outside: new RevocableSockets(cpuBudget),
      cpuBudget,
      logger,
      sockets,
      cacheDir: options.cacheDir,
    }
    this.#nameListeners = new NameListeners(options, this.#byName)
    if (options.httpProxy) this.control.subscriptions.pinned.push(names.captured)
    this.#observer = options.observer
    this.#isClientOnly = clientOnlyService(options.proxyId) !== undefined
    this.#expose = new Expose(logger, sockets, {}, cpuBudget, connections, this.#appAddress)
    const onChange = () => {
      if (this.#binding) this.#bind(this.#binding.plan, this.#binding.identity)
      if (this.#keys.missing.length === 0) void this.#listenWithKeys()
    }
    this.#keys = new ProviderKeys({ failures: this.metrics.keyFailures, logger, onChange })
    const { appPools } = this.#inbound
    // An in-process app needs no upstream ports, so only other sidecars report unbound ones.
    if (!link) metrics.gauges.unbound = () => this.#outbound.unbound
    // An in-process app needs no transparent capture either: its calls by name are made in memory.
    else this.#captureLoaded = Promise.resolve()
    metrics.gauges.namesFaults = () => this.#capture?.namesFaults
    if (!link) metrics.gauges.appRoute = this.#appAddress
    metrics.gauges.isBinding = () => this.#outbound.isBinding
    const { pool } = metrics.gauges
    const sum = (count: (upstream: Upstream) => number) => this.#outbound.upstreams.reduce((total, upstream) => total + count(upstream), 0)
    pool.idle = () => appPools.reduce((total, each) => total + each.idleCount, 0) + sum(upstream => upstream.idleStreams)
    pool.busy = () => appPools.reduce((total, each) => total + each.busyCount, 0) + sum(upstream => upstream.busyStreams)
    pool.sessions = () => this.#inbound.muxSessions + sum(upstream => upstream.sessions)
  }

  port(name: string): number | undefined {
    return name === 'public' ? this.#publicListener.current?.port : (this.#nameListeners.port(name) ?? this.#outbound.port(name))
  }

  /** Replaces the listeners on which the app calls services by name. Open connections stay open. */
  setHttpProxy(httpProxy: NameListenerOptions['httpProxy']): void {
    this.#nameListeners.close()
    this.#nameListeners = new NameListeners({ httpProxy }, this.#byName)
    if (this.#binding) void this.#nameListeners.open()
    const { pinned } = this.control.subscriptions
    if (pinned.includes(names.captured)) return
    pinned.push(names.captured)
    void this.control.resubscribe()
  }

  callers(): number {
    return this.connections.size('inbound')
  }

  appPort(): number | undefined {
    return this.#binding?.plan.self.app?.port || undefined
  }

  /** Like `idle`, but does not wait for silent callers, such as a pool that has not noticed the app's exit. */
  async flushed(limitMs: number): Promise<void> {
    const { connections } = this
    await Promise.all([
      connections.whenIdle({ limitMs, doors: ['outbound'] }),
      connections.whenSilent('inbound', { limitMs, quietMs: 2 * drainTimes.quietMs }),
    ])
  }

  beginInboundDrain(limitMs: number): Promise<number> {
    return this.beginDrain(limitMs, doorsToApp)
  }

  drainInbound(limitMs: number = drainTimes.drainMs): Promise<void> {
    this.#inbound.drain()
    return this.drainOnly(doorsToApp, limitMs)
  }

  protected get upstreamPorts(): Iterable<UpstreamPort> {
    return this.#outbound.ports
  }

  /**
   * Like `drainInbound`, and closes the public port, so that callers who have not learned of the shutdown try other instances. In a pod,
   * the port stays open for plaintext and for calls to the pod's address, which have no other instance to try.
   */
  endInbound(limitMs: number): Promise<void> {
    this.#awaitsKeys = false
    this.#inbound.drain()
    this.#inbound.releasePinned(this.connections.group('outbound'))
    this.connections.drain(doorsToApp)
    return this.stopAccepting(
      () => (this.#binding?.plan.self.pod ? this.#inbound.refuseOthers() : this.#publicListener.close()),
      limitMs,
      doorsToApp,
    )
  }

  protected view(): unknown {
    return sidecarView(this.control, this.#outbound.unbound)
  }

  protected missing(): string[] {
    if (!this.#binding) return ['no leaf certificate from the agent yet']
    if (this.#awaitsKeys) return ['loading the keys of jwt-providers']
    if (!this.#isClientOnly && !this.#publicListener.current?.listening) return ['the public port is not bound']
    return this.#applied ? [] : ['binding the ports of upstreams']
  }

  protected startDrain(): void {
    this.#inbound.drain()
  }

  protected override closePublicPort(): void {
    this.#publicListener.close()
  }

  protected closeServers(): void {
    this.#awaitsKeys = false
    this.#keys.close()
    this.#publicListener.close()
    this.#inbound.close()
    this.#capture?.close()
    this.#nameListeners.close()
    this.#outbound.close()
    this.#expose.close()
  }

  protected async apply(plan: SidecarPlan, identity: ProxyIdentity | undefined): Promise<void> {
    // Until there is a certificate for the current SPIFFE id, the previous plan and certificate stay in use.
    if (!identity) return
    // A JWKS server may be an upstream, so JWT keys are fetched only after the ports of upstreams are bound.
    let allowFetch!: () => void
    this.#keys.update(plan.allJwtProviders, new Promise<void>(resolve => (allowFetch = resolve)))
    try {
      const isFirst = this.#binding === undefined
      const binding = this.#bind(plan, identity)
      if (isFirst) this.#listenAfterKeys()
      await Promise.all([
        this.#awaitsKeys || this.#listen(plan),
        this.#outbound.update(binding),
        this.#nameListeners.open(),
        this.#updateCapture(plan),
        this.#expose.update(plan.self),
      ])
    } finally {
      allowFetch()
    }
    this.#applied = true
  }

  async #updateCapture({ self }: SidecarPlan): Promise<void> {
    this.#byName.outside.permit(!self.meshDestinationsOnly)
    if (self.transparent || self.hostWide) {
      this.#captureLoaded ??= import('./capture/capture.ts')
        .then(loaded => void (this.#capture = new loaded.Capture(this.#byName, this.#appAddress, this.#observer)))
        .catch((error: unknown) => this.logger.error(`${messageOf(error)}; only listed upstreams can be called`))
    }
    await this.#captureLoaded
    if (!this.closed) await this.#capture?.update(this.#binding!.plan)
  }

  /** Switches to a new plan, certificate and JWT keys together, and authorizes open tunnels and streams again. */
  #bind(plan: SidecarPlan, identity: ProxyIdentity): SidecarBinding {
    const binding = bindSidecar(plan, identity, this.#keys.loaded)
    this.#binding = binding
    if (!plan.l7 && !this.#isClientOnly) prepareResets()
    this.#appAddress.update(plan.self)
    this.#inbound.update(binding)
    return binding
  }

  /**
   * Delays the public port until each JWT key source has been tried. Otherwise each restart would refuse valid tokens until the keys
   * arrive. Outbound calls of the app do not wait.
   */
  #listenAfterKeys(): void {
    const attempts = this.#keys.firstAttempts()
    this.#awaitsKeys = attempts !== undefined
    void attempts?.then(() => this.#listenWithKeys())
  }

  /**
   * Opens the delayed public port. In a hot restart, the new process waits for all JWT keys, because the old process may still have the
   * keys of a source that is now unreachable.
   */
  async #listenWithKeys(): Promise<void> {
    if (!this.#awaitsKeys || (this.sockets.isSuccessor && this.#keys.missing.length > 0)) return
    this.#awaitsKeys = false
    await this.#listen(this.#binding!.plan)
  }

  #listen({ self }: SidecarPlan): Promise<void> {
    return this.#publicListener.moveTo(this.#isClientOnly ? undefined : self.listen, { mayOverlap: true })
  }
}
