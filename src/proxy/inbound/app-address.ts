/**
 * Chooses the addresses between which a sidecar connects to its app. Partners get their own source address (lib/dial/partner-source.ts).
 * Local callers may reach the app of a pod or of `isthmus run` at ::1 in place of 127.0.0.1 (lib/dial/loopback.ts). In a pod, the app's
 * `fallback` address is tried if the connection is refused.
 */
import { type HostRoute, hostRouteOf } from '../../lib/dial/host-source.ts'
import type { Socket } from 'node:net'
import { dialApp, dialFromSource } from '../../lib/dial/app.ts'
import { type Dialed } from '../../lib/dial/connect.ts'
import { ipv4Loopback, ipv4LoopbackOf, Loopback } from '../../lib/dial/loopback.ts'
import { defaultPartnerSource, dialForPartner } from '../../lib/dial/partner-source.ts'
import { podSourceAddress } from '../../mesh/catalog/kubernetes.ts'
import { hostSource, isSourceAddress } from '../../mesh/catalog/source-address.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'

type App = NonNullable<Self['app']>
type Dial = (app: App) => Promise<Dialed<Socket>>

export interface AppAddressOptions {
  /** Set by the proxy of a Kubernetes pod. */
  isInPod?: boolean | undefined
  /** The source address in the pod's annotation. The snapshot does not show whether `podSourceAddress` was stated or is the default. */
  annotatedSource?: string | undefined
  /** True if this process starts the app. */
  runsApp?: boolean | undefined
}

/** A test lists the host's interfaces, and one process may run hundreds of sidecars. */
const retestMs = 10_000

const isRefused = (dialed: Dialed<Socket>) => !dialed.ok && dialed.cause === 'ECONNREFUSED'

/** Returns the source address of partners for an app that has none of its own; undefined if they look like local callers. */
export function partnerSourceOf({ serviceSourceAddress, isTemporary }: Self): string | undefined {
  if (isSourceAddress(serviceSourceAddress)) return serviceSourceAddress
  return isTemporary ? undefined : defaultPartnerSource()
}

export class AppAddress {
  readonly #loopback = new Loopback()
  readonly #options: AppAddressOptions
  #self: Self | undefined
  readonly #route = { found: 'testing' as HostRoute | 'testing' | undefined, atMs: -Infinity }

  constructor(options: AppAddressOptions = {}) {
    this.#options = options
  }

  /**
   * Applies new settings and probes the app's loopback address. A sidecar's `self` changes when its app becomes healthy, so each worker
   * learns the address even without a call.
   */
  update(self: Self): void {
    if (self === this.#self) return
    this.#self = self
    this.#route.atMs = -Infinity
    if (self.inboundPeers.length > 0) this.knownRoute()
    if (!self.app || !this.#mayFallBack(self.app)) return
    const paths = [...self.expose, ...(self.exposedChecks?.paths ?? [])]
    for (const port of new Set([self.app.port, ...paths.map(each => each.localPathPort)])) if (port) void this.#loopback.observe(port)
  }

  /** Connects for a local caller. */
  dial(app: App, timeoutMs: number, connect: (app: App, timeoutMs: number) => Promise<Dialed<Socket>> = dialApp): Promise<Dialed<Socket>> {
    const dial: Dial = at => connect(at, timeoutMs)
    const dialAt: Dial = at => dialFromSource({ ...at, avoidsHostAddress: this.#self?.avoidsHostAddress }, dial)
    const first = this.#mayFallBack(app) ? this.#loopback.connect(app.port, address => dial({ ...app, address }), isRefused) : dialAt(app)
    return withFallback(first, app, dialAt)
  }

  /** Connects for a caller of a peer, or a guest. */
  dialForPartner(app: App, self: Self, dial: Dial): Promise<Dialed<Socket>> {
    const dialAt: Dial = at => {
      const source = this.#hasStatedSource(at) ? undefined : partnerSourceOf(self)
      const target = { ...at, avoidsHostAddress: self.avoidsHostAddress }
      return source === undefined ? dialFromSource(target, dial) : dialForPartner(target, source, dial)
    }
    return withFallback(dialAt(app), app, dialAt)
  }

  /** Returns the problem of the partners' route to the app, if it has one. */
  async testRoute(): Promise<HostRoute | undefined> {
    const self = this.#self
    const address = self?.app && !self.app.socketPath && (self.app.port || self.app.tls) ? ipv4LoopbackOf(self.app.address) : undefined
    if (!self?.app || !address) return undefined
    const source = this.#hasStatedSource(self.app) ? self.app.sourceAddress : partnerSourceOf(self)
    return source === hostSource ? hostRouteOf({ ...self.app, address, avoidsHostAddress: self.avoidsHostAddress }) : undefined
  }

  /** Returns the last result of `testRoute`, and repeats that test in the background. */
  knownRoute(): HostRoute | 'testing' | undefined {
    const route = this.#route
    if (this.#self && performance.now() - route.atMs > retestMs) {
      route.atMs = performance.now()
      void this.testRoute().then(found => (route.found = found))
    }
    return route.found
  }

  #hasStatedSource({ sourceAddress }: App): boolean {
    const { isInPod, annotatedSource } = this.#options
    const isPodDefault = isInPod && sourceAddress === podSourceAddress && annotatedSource === undefined
    return sourceAddress !== undefined && !isPodDefault
  }

  /**
   * True if ::1 may be tried in place of 127.0.0.1. Outside a pod and `isthmus run`, any program may be there. A source address exists to
   * keep the app from trusting mesh calls as loopback calls, and ::1 is loopback too.
   */
  #mayFallBack({ address, port, socketPath, sourceAddress }: App): boolean {
    if (!this.#options.isInPod && !this.#options.runsApp) return false
    return address === ipv4Loopback && !socketPath && !sourceAddress && !this.#self?.othersIpv6Ports?.includes(port)
  }
}

function withFallback(first: Promise<Dialed<Socket>>, { fallback, port }: App, dial: Dial): Promise<Dialed<Socket>> {
  return fallback ? first.then(dialed => (isRefused(dialed) ? dial({ ...fallback, port }) : dialed)) : first
}
