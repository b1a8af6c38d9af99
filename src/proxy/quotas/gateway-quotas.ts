/**
 * Limits the connections and the bandwidth of each peer at a mesh gateway. Anyone can send a peer's server name, so a connection counts for that peer
 * only once the server has accepted its certificate.
 */
import type { EventEmitter } from 'node:events'
import { changedKeys } from '../../lib/collections/map-versions.ts'
import { TokenBucket } from '../../lib/time/token-bucket.ts'
import { FairShare } from '../../mesh/balance/fair-share.ts'
import { limitOfPeer, type PeerLimit } from '../../mesh/config/quotas.ts'
import type { GatewayPlan, GatewayRoute } from '../../mesh/plan/plan.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { Pace } from '../sockets/tunnel.ts'
import type { LimitReport } from '../telemetry/limit-report.ts'
import { ClientSources } from './client-sources.ts'
import { connectionsPrefix, quotaKeyOf, type QuotaKey, type QuotaCounters } from './quota-counters.ts'
import { UnverifiedClients } from './unverified-clients.ts'

/** Stands in for the peer name of outside connections that name no calling peer, such as those to the servers. No peer can have this name. */
const unnamed = '?'
/** The burst of a bandwidth limit, in seconds of its rate. */
const burstSeconds = 0.1
/**
 * Connections that were admitted below `MaxConnections` may exceed it when their handshakes finish. They may already carry a call by then,
 * so they are reset only at this multiple of the limit.
 */
const overshoot = 2
/** The first bytes of a TLS record of application data. */
const dataRecord = Buffer.from([23, 3, 3])

/** The members of a route that decide whose limits apply to a connection. */
export type Party = Pick<GatewayRoute, 'scope' | 'peer'>

export class GatewayQuotas<Client extends EventEmitter & { remoteAddress?: string | undefined } = EventEmitter> {
  readonly unverified = new UnverifiedClients<Client>()
  /** The verified connections, each with the route that decides whom it counts for. */
  readonly #verified = new Map<Client, Party>()
  readonly #unnamed = new ClientSources<Client>()
  readonly #quotaCounters: QuotaCounters
  readonly #capacity: number
  readonly #report: LimitReport | undefined
  readonly #connections = new FairShare(() => this.#peers)
  #peers: string[] = []
  #guests: { all: GatewayPlan['guests']; names: string[] } | undefined
  #limits: readonly PeerLimit[] | undefined
  /** The bandwidth quotas of each peer: for bytes from it, and for bytes to it. */
  #bandwidth = new Map<string, QuotaKey[]>()

  constructor(quotaCounters: QuotaCounters, capacity: number, report?: LimitReport) {
    this.#report = report
    this.#quotaCounters = quotaCounters
    this.#capacity = capacity
  }

  update({ self, wan, lan, guests }: GatewayPlan): void {
    this.#limits = self.peerLimits
    const before = this.#guests
    const hasSameNames = before && changedKeys(before.all, guests).every(name => before.all.has(name) && guests.has(name))
    this.#guests = { all: guests, names: hasSameNames ? before.names : [...guests.keys()] }
    this.#peers = [...new Set([...wan.values(), ...lan.values()].map(sharerOf))].filter(Boolean).concat(this.#guests.names)
    this.#bandwidth = new Map()
    for (const peer of self.peerLimits ? this.#peers : []) {
      const rate = this.#limitOf(peer)?.bytesPerSecond
      if (rate)
        this.#bandwidth.set(
          peer,
          ['from', 'to'].map(way => quotaKeyOf(`bytes ${way} ${peer}`, rate, rate * burstSeconds)),
        )
    }
  }

  /**
   * Admits a new connection. False if the route's peer may have no more connections. `isAuthenticated`: the connection came over a reverse
   * session of that peer. `evict` must close a connection that makes room for this one.
   */
  admit(route: Party, client: Client, isAuthenticated: boolean, evict?: (other: Client) => void): boolean {
    if (this.#verified.has(client)) return true
    const peer = partyOf(route)
    while (!this.#hasRoom(route, 1)) {
      const other = peer === unnamed ? this.#unnamed.displace(client.remoteAddress) : undefined
      if (other === undefined) return false
      this.forget(other)
      evict?.(other)
    }
    if (isAuthenticated || peer === '' || peer === unnamed) return this.verify(route, client)
    this.unverified.add(client)
    return true
  }

  /** Counts an admitted connection for its peer until `forget`. False if the connection must be closed. */
  verify(route: Party, client: Client): boolean {
    if (this.#verified.has(client)) return true
    const peer = partyOf(route)
    if (!this.#hasRoom(route, overshoot)) return false
    this.unverified.delete(client)
    this.#verified.set(client, { scope: route.scope, peer: route.peer })
    if (peer === unnamed) this.#unnamed.add(client, client.remoteAddress)
    this.#count(route, 1)
    return true
  }

  /**
   * Counts a forwarded connection for its peer once the TLS server sends encrypted data after the handshake. The server's handshake flight
   * is one write that begins with a plaintext record. A write that begins with an encrypted record is a session ticket, a response, or a
   * rejection of the client. After a rejection the server closes, and the connection counts as unverified again.
   */
  verifyBy(server: Pick<ByteStream, 'on'>, route: Party, client: Client & { destroyed: boolean }, refuse: () => void): void {
    if (this.#verified.has(client)) return
    let isDecided = false
    server.on('data', bytes => {
      if (isDecided || client.destroyed || !dataRecord.equals(bytes.subarray(0, dataRecord.length))) return
      isDecided = true
      if (!this.verify(route, client)) refuse()
    })
    server.on('end', () => {
      this.forget(client)
      if (!client.destroyed) this.unverified.add(client)
    })
  }

  forget(client: Client): void {
    const route = this.#verified.get(client)
    if (route === undefined) return this.unverified.delete(client)
    this.#verified.delete(client)
    this.#unnamed.delete(client)
    this.#count(route, -1)
  }

  limitsBandwidth(peer: string): boolean {
    return this.#bandwidth.has(peer)
  }

  /**
   * Returns the bandwidth limiter of a connection, which follows later changes of the limit. An unverified connection has a token bucket of
   * its own, so it does not use up the peer's.
   */
  paceOf(route: Party, client: Client): Pace {
    const peer = partyOf(route)
    let own: TokenBucket | undefined
    return (bytes, isFromLeft, nowMs) => {
      const quotaKey = this.#bandwidth.get(peer)?.[isFromLeft ? 0 : 1]
      if (quotaKey === undefined) return 0
      if (this.#verified.has(client)) {
        this.#quotaCounters.spend(quotaKey, bytes, nowMs)
        return this.#quotaCounters.waitMs(quotaKey, nowMs)
      }
      const [, perSecond, burst] = quotaKey.terms
      own ??= new TokenBucket(burst, perSecond)
      own.charge(nowMs, bytes)
      // Never pause the server's side, so that its close after a rejection is seen at once.
      return isFromLeft ? own.waitMs(nowMs) : 0
    }
  }

  /** A lack of room is reported. */
  #hasRoom(route: Party, factor: number): boolean {
    const [peer, sharer] = [partyOf(route), sharerOf(route)]
    const max = (this.#limitOf(peer)?.maxConnections ?? 0) * factor
    const isOverQuota = this.#quotaCounters.isFull(connectionsOf(peer), max)
    if (!isOverQuota && this.#connections.hasRoom(sharer, this.#capacity)) return true
    if (isOverQuota) this.#report?.reached('peer-quota', peer)
    else if (sharer === unnamed) this.#report?.reached('handshakes', '', this.#capacity)
    else this.#report?.reached('process-connections', sharer, this.#capacity)
    return false
  }

  #count(route: Party, count: 1 | -1): void {
    this.#connections.add(sharerOf(route), count)
    this.#quotaCounters.addActive(connectionsOf(partyOf(route)), count)
  }

  #limitOf(peer: string): PeerLimit | undefined {
    return peer === unnamed ? undefined : limitOfPeer(this.#limits, peer)
  }
}

function connectionsOf(peer: string): QuotaKey {
  return quotaKeyOf(connectionsPrefix + peer)
}

function partyOf({ scope, peer }: Party): string {
  return scope === 'exported' ? peer : scope === 'server' ? unnamed : ''
}

/** Calls to a peer use its part of the gateway's connections too, although its configured limits apply only to the calls from it. */
function sharerOf(route: Party): string {
  return route.scope === 'imported' ? route.peer : partyOf(route)
}
