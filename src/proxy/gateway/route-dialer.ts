/** Chooses and dials an endpoint for a connection that a gateway forwards. Ejects endpoints that cannot be dialed; failures inside a tunnel are not visible here. */
import type { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { type DialFailure, dialPlain } from '../../lib/dial/connect.ts'
import { hostPort } from '../../lib/net/address.ts'
import type { Logger } from '../../lib/log.ts'
import { distanceLimits, Distances } from '../../mesh/balance/distances.ts'
import { Outlier } from '../../mesh/balance/outlier.ts'
import type { Picker } from '../../mesh/balance/picker.ts'
import type { GatewayRoute, EndpointsPlan } from '../../mesh/plan/plan.ts'
import { noDescriptors, ownerName } from '../../mesh/explain/explain-failures.ts'
import { addressOf, names, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { keyedEndpoints } from '../../mesh/snapshot/instance-keys.ts'
import { instanceKeyIn } from '../../wire/peering/instance-protocol.ts'
import { limitAlert } from '../io/limit-alert.ts'
import { peekProtocols } from '../identity/sni-peek.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import type { ProxyMetrics, Tally } from '../telemetry/metrics.ts'
import { EndpointLog } from '../upstream/endpoint-log.ts'
import { headStartMs, raceDials } from '../../lib/dial/race.ts'
import { measureGateways } from '../upstream/upstream-gateways.ts'

type Client = EventEmitter & { readonly destroyed: boolean }

interface Connected {
  stream: Socket
  endpoint: Endpoint
}

/**
 * An instance may close a connection before the TLS handshake. The dialer then tries up to `max` other instances, and waits up to `waitMs`
 * to see whether each one closes.
 */
const refusals = { max: 8, waitMs: 1000 } as const

export class RouteDialer {
  readonly #metrics: ProxyMetrics
  readonly #limits: { attempts: number; connectMs: number }
  readonly #log: EndpointLog
  readonly #outlier = new Outlier()
  /** Round-trip times to the gateways of other clusters. */
  readonly #distances = new Distances()
  /** Addresses of endpoints that were healthy in the last plan. */
  #healthy: ReadonlySet<string> = new Set()
  /** Connections to each address, including those being opened. */
  readonly #loads = new Map<string, number>()
  readonly #dials = new Map<string, { ok: Tally; failed: Tally; ejected: Tally }>()

  constructor(metrics: ProxyMetrics, limits: { attempts: number; connectMs: number }, logger: Logger) {
    this.#log = new EndpointLog(logger)
    this.#metrics = metrics
    this.#limits = limits
    metrics.gauges.ejected.set('', () => this.#outlier.ejected)
  }

  update(lists: readonly EndpointsPlan[]): void {
    const endpoints = lists.flatMap(list => list.endpoints)
    const addresses = new Set(endpoints.map(addressOf))
    this.#outlier.update(undefined, addresses)
    this.#distances.keep(addresses)
    const healthy = new Set(endpoints.filter(endpoint => endpoint.healthy).map(addressOf))
    // Ends the ejection of an instance that is healthy again. It may have been ejected while it restarted, which would delay its first
    // connections.
    for (const address of healthy) if (!this.#healthy.has(address)) this.#outlier.reached(address)
    this.#healthy = healthy
  }

  /**
   * Connects and sends the ClientHello. Undefined if no endpoint is reached. A sidecar whose app is down, or that is at a limit, refuses the
   * connection before its handshake. The hello then goes to another instance, unless the caller has named the instance. Returns `limit` if
   * no instance accepts it and one is at a limit, because the service is then not down.
   */
  async dial(route: GatewayRoute, client: Client, hello: Buffer): Promise<Connected | 'limit' | undefined> {
    const key = route.scope === 'exported' && route.peer !== '' ? instanceKeyIn(peekProtocols(hello)) : undefined
    if (key !== undefined) {
      // The key is looked up among the endpoints of the route, so it reaches nothing that the server name alone does not.
      const endpoint = keyedEndpoints(route.endpoints).get(key)
      const connected = endpoint && (await this.#connect(route, endpoint, client))
      connected?.stream.write(hello)
      return connected
    }
    const tried = new Set<string>()
    let isLimited = false
    for (let left = isRemote(route) ? 0 : refusals.max; left >= 0; left -= 1) {
      const connected = await this.#dialAny(route, client, tried)
      if (!connected) break
      connected.stream.write(hello)
      // The last instance's refusal reaches the caller through the tunnel, but must not hide the limit of an earlier one.
      const isLast = left === 0 || tried.size >= route.picker.size
      const refusal: Refusal | undefined = isLast && !isLimited ? undefined : await refusalBy(connected.stream)
      if (refusal === undefined) return connected
      isLimited ||= refusal === 'limit'
      connected.stream.destroy()
      if (client.destroyed) return undefined
    }
    return isLimited ? 'limit' : undefined
  }

  /** Races dials to the endpoints that are not in `tried`. For an imported service, the nearest remote gateways are preferred. */
  #dialAny(route: GatewayRoute, client: Client, tried: Set<string>): Promise<Connected | undefined> {
    const { connectMs } = this.#limits
    const attempts = tried.size + this.#limits.attempts
    const distances = route.scope === 'imported' ? this.#distances : undefined
    const leastLoaded = leastConnections(route, address => this.#loads.get(address) ?? 0)
    const picker = distances?.nearest(leastLoaded, route.endpoints) ?? leastLoaded
    if (distances) measureGateways(distances, route.endpoints, leavesCluster(route), connectMs)
    return raceDials({
      next: () => (tried.size < attempts ? this.#outlier.pick(picker, tried, connectMs) : undefined),
      dial: endpoint => {
        tried.add(addressOf(endpoint))
        return this.#connect(route, endpoint, client)
      },
      // The connection may last for minutes, so a gateway with an unknown round-trip time gets only a minimal head start.
      headStartMs: endpoint =>
        distances && distances.rttOf(endpoint) === undefined ? distanceLimits.marginMs : headStartMs(distances?.rttOf(endpoint), 1),
      overtaken: endpoint => distances?.overtaken(endpoint),
      surplus: ({ stream }) => stream.destroy(),
    })
  }

  async #connect(route: GatewayRoute, endpoint: Endpoint, client: Client): Promise<Connected | undefined> {
    const dials = this.#dialsOf(route)
    const address = addressOf(endpoint)
    this.#addLoad(address, 1)
    const dialed = await dialPlain(leavesCluster(route) ? { ...endpoint, leavesCluster: true } : endpoint, this.#limits.connectMs)
    dials[dialed.ok ? 'ok' : 'failed'].count += 1
    if (dialed.ok) {
      this.#outlier.reached(address)
      if (route.scope === 'imported') this.#distances.measured(endpoint, dialed.connectMs ?? 0)
      keepAlive(dialed.stream, route.scope === 'imported')
      this.#countUntilClose(client, dialed.stream, address)
      return { stream: dialed.stream, endpoint }
    }
    this.#addLoad(address, -1)
    if (this.#outlier.failed(address)) dials.ejected.count += 1
    this.#logFailure(route, endpoint, dialed)
    return undefined
  }

  /** Logs a failed dial. All services of a peer are behind the same gateways, so their failures are logged under the peer's name. */
  #logFailure(route: GatewayRoute, { address, port }: Endpoint, { reason, cause: detail = reason }: DialFailure): void {
    const endpoint = hostPort(address, port)
    const upstream = isRemote(route) ? ownerName(route) : route.service
    const kind = route.scope === 'imported' ? 'the mesh gateway' : route.scope === 'peer-server' ? 'a server or gateway' : 'an instance'
    const next = noDescriptors.codes.test(detail)
      ? `${noDescriptors.cause}. ${noDescriptors.advice}`
      : 'check that it runs, and the network from this gateway to it'
    const text = `cannot reach ${kind} of ${upstream} at ${endpoint} (${detail}); ${next}`
    this.#log.warn({ upstream, endpoint, cause: 'unreachable', detail }, text)
  }

  #addLoad(address: string, change: 1 | -1): void {
    const load = (this.#loads.get(address) ?? 0) + change
    if (load > 0) this.#loads.set(address, load)
    else this.#loads.delete(address)
  }

  /** Counts a connection towards the load of its endpoint until either side closes or the client half-closes. */
  #countUntilClose(client: Client, stream: Socket, address: string): void {
    let counted = true
    const release = () => {
      if (counted) this.#addLoad(address, -1)
      client.off('end', release).off('close', release)
      counted = false
    }
    client.once('end', release)
    for (const side of [client, stream]) {
      side.once('close', release)
      if (side.destroyed) release()
    }
  }

  #dialsOf({ service, peer, partition, scope }: GatewayRoute): { ok: Tally; failed: Tally; ejected: Tally } {
    const name = names.of({ service, peer, partition: scope === 'imported' ? partition : undefined })
    let dials = this.#dials.get(name)
    if (!dials) {
      const metrics = this.#metrics
      dials = { ok: metrics.dials(name, 'ok'), failed: metrics.dials(name, 'failed'), ejected: metrics.ejections(name, 'unreachable') }
      this.#dials.set(name, dials)
    }
    return dials
  }
}

/** How a server has refused a connection: it has closed it before its first byte, or has sent the alert for a limit. */
type Refusal = 'closed' | 'limit'

/** Waits for the server's refusal, if any. Leaves the socket paused, with all bytes unread. */
function refusalBy(server: Socket): Promise<Refusal | undefined> {
  return new Promise(resolve => {
    const finish = (refusal: Refusal | undefined, first?: Buffer) => {
      clearTimeout(timer)
      server.pause().off('data', heard).off('end', closed).off('close', closed)
      if (first) server.unshift(first)
      resolve(refusal)
    }
    const heard = (first?: Buffer) => finish(first?.equals(limitAlert) ? 'limit' : undefined, first)
    const closed = () => finish('closed')
    const timer = setTimeout(heard, refusals.waitMs).unref()
    server.on('error', () => {})
    server.on('data', heard).on('end', closed).on('close', closed)
  })
}

function isRemote({ scope }: GatewayRoute): boolean {
  return scope === 'imported' || scope === 'peer-server'
}

/** Whether the route leads to another cluster. Another partition of this cluster does not count. */
function leavesCluster({ scope, peer }: GatewayRoute): boolean {
  return scope === 'peer-server' || (scope === 'imported' && peer !== '')
}

/**
 * Picks the endpoint with the fewest connections for its weight; among equals, the picker decides. Connections of an importing proxy stay
 * open for minutes, so taking endpoints in turn would not keep the load even.
 */
function leastConnections({ endpoints, picker }: GatewayRoute, loadOf: (address: string) => number): Picker {
  const loadFor = (endpoint: Endpoint) => loadOf(addressOf(endpoint)) / endpoint.weight
  return {
    size: picker.size,
    pick(skip = () => false) {
      let fewest = Infinity
      for (const endpoint of endpoints)
        if (endpoint.healthy && endpoint.weight > 0 && !skip(endpoint)) fewest = Math.min(fewest, loadFor(endpoint))
      return picker.pick(endpoint => skip(endpoint) || loadFor(endpoint) > fewest)
    },
  }
}
