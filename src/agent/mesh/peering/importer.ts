/**
 * Stores the resources that a peer sends, under that peer only. If a resource is refused, the reason is returned as text and sent back to
 * the peer. Each peer has limits on what it may store. The peer's trust domain and partition are pinned by its first trust bundle, and can
 * be neither this cluster's nor another peer's.
 */
import { grpcCodes } from '../../../wire/peering/peer-stream.ts'
import type { StoreError } from './session-state.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import { isHostPort } from '../../../mesh/peering/peering-token.ts'
import { rememberTerms } from '../../../mesh/sharing/terms.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { clip, type Change } from './import-queue.ts'
import { foldId, keptBy } from './resource-digest.ts'
import type { PeeringRecords } from './records.ts'
import { maxNameLength } from './instance-codec.ts'
import { isSameCluster } from './name-owners.ts'
import { readRootCertificate } from './root-certificates.ts'
import { partitionNameProblem, partitionOf } from '../../../mesh/names/partition-name.ts'
import { isGuestTrustDomain } from '../../../mesh/names/guest-names.ts'

/** The most that one peer may store here. */
export interface ImportLimits {
  services: number
  instances: number
  /** Encoded size of everything that the peer exports. */
  bytes: number
}
export const defaultImportLimits: ImportLimits = { services: 10_000, instances: 100_000, bytes: 64 * 1024 * 1024 }

const maxRoots = 64
const maxAddresses = 64
/** Addresses to remember after the peer stopped listing them. */
const maxFormer = 8

export interface ImporterOptions {
  tables: Tables
  catalog: Catalog
  records: PeeringRecords
  ownTrustDomain: string
  peer: string
  clock: Clock
  limits?: ImportLimits
  /** The peer's addresses changed. */
  onAddresses?: () => void
  /** The peer's trust bundle has put the peering on hold, so its stream must end. */
  onHeld?: () => void
}

export class Importer {
  readonly #options: ImporterOptions
  readonly #limits: ImportLimits
  /** Size of each stored service, as far as this process knows it. */
  readonly #held = new Map<string, { instances: number; bytes: number }>()
  #instances = 0
  #bytes = 0
  /** Digest of the instances that this process stored for each service, by lower-case name. */
  readonly #digests = new Map<string, string>()
  readonly #busy = new Set<Promise<unknown>>()
  #closed = false
  /** Set when a new peering token was redeemed: the next trust bundle may then have another trust domain. */
  mayChangeTrustDomain = false

  constructor(options: ImporterOptions) {
    this.#options = options
    this.#limits = options.limits ?? defaultImportLimits
    for (const { service } of options.tables.importedServices(options.peer).value) {
      this.#hold(service, options.tables.instances(service, options.peer).value.length, 0)
    }
  }

  /** Returns the problem, or undefined once the change is durable. */
  async apply(change: Change): Promise<StoreError | undefined> {
    if (this.#closed) return 'the peering is being closed'
    const work = this.#store(change).catch(messageOf)
    this.#busy.add(work)
    const error = await work
    this.#busy.delete(work)
    return error
  }

  /**
   * Names of the peer's services in the store, and of those that differ from what this process stored. Call only while nothing is being
   * stored.
   */
  audit(): { altered: string[]; held: string[] } {
    const held = new Set<string>()
    const altered: string[] = []
    for (const { record, whole } of this.#options.tables.importedSets(this.#options.peer)) {
      const name = foldId(record.service)
      const digest = this.#digests.get(name)
      held.add(name)
      if (digest !== undefined && (digest !== record.digest || !whole)) altered.push(name)
    }
    for (const name of this.#digests.keys()) if (!held.has(name)) altered.push(name)
    return { altered, held: [...held] }
  }

  /** Refuses further changes and resolves when the running ones are done. */
  async close(): Promise<void> {
    this.#closed = true
    await Promise.all(this.#busy)
  }

  async #store(change: Change): Promise<StoreError | undefined> {
    switch (change.kind) {
      case 'service':
        return this.#storeService(change)
      case 'list':
        return this.#storeList(change)
      case 'bundle':
        return this.#storeBundle(change)
      case 'addresses':
        return this.#storeAddresses(change)
    }
  }

  async #storeService({ name, instances, bytes }: Extract<Change, { kind: 'service' }>): Promise<string | undefined> {
    const { catalog, peer, clock } = this.#options
    const problem = this.#overLimit(name, instances.length, bytes)
    if (problem !== undefined) return problem
    // Count the service against the peer's limits before storing it, so that concurrent changes cannot use the same room.
    const before = this.#held.get(name.toLowerCase()) ?? { instances: 0, bytes: 0 }
    this.#hold(name, Math.max(before.instances, instances.length), Math.max(before.bytes, bytes))
    try {
      const digest = await catalog.replaceImported(peer, name, instances, clock.nowMs())
      if (digest === undefined) this.#digests.delete(foldId(name))
      else this.#digests.set(foldId(name), digest)
    } catch (error) {
      this.#hold(name, before.instances, before.bytes)
      throw error
    }
    this.#hold(name, instances.length, bytes)
    return undefined
  }

  async #storeList({ names, terms }: Extract<Change, { kind: 'list' }>): Promise<string | undefined> {
    const { catalog, records, tables, peer, clock } = this.#options
    if (names.length > this.#limits.services)
      return `${names.length} services are more than the ${this.#limits.services} that a peer may export`
    const long = names.find(name => name.length > maxNameLength)
    if (long !== undefined) return `"${clip(long)}" exceeds the maximum length of a service name`
    if (terms || tables.peering(peer).value?.terms)
      await records.update(peer, current => current && { ...current, terms: terms && rememberTerms(current.terms, terms, clock.nowMs()) })
    const keep = keptBy(names)
    await catalog.sweepImported(peer, keep)
    for (const name of this.#digests.keys()) if (!keep(name)) this.#digests.delete(name)
    for (const service of this.#held.keys()) if (!keep(service)) this.#hold(service, 0, 0)
    await catalog.listImported(peer, names)
    return undefined
  }

  async #storeBundle(change: Extract<Change, { kind: 'bundle' }>): Promise<StoreError | undefined> {
    const { trustDomain, rootPems, exportedPartition, confirmation } = change
    const { tables, records, peer, ownTrustDomain } = this.#options
    // Ignore the stored trust domain of a guest. It is only a placeholder, which is replaced when the guest is converted to a peer.
    const stored = tables.peering(peer).value?.guest ? undefined : tables.trustBundle(peer).value
    const partition = partitionOf(exportedPartition)
    const isUnverified = tables.peering(peer).value?.isUnverified === true
    const mayChange = this.mayChangeTrustDomain || isUnverified
    const problem = bundleProblem(trustDomain, rootPems, {
      own: ownTrustDomain,
      pinned: mayChange ? undefined : stored?.trustDomain,
      others: tables.trustBundles().value.filter(each => each.peer !== peer && partitionOf(each.exportedPartition) === partition),
    })
    if (problem !== undefined) return problem
    if (exportedPartition !== '' && partitionNameProblem(exportedPartition)) return `"${clip(exportedPartition)}" is not a partition`
    if (stored && !mayChange && partitionOf(stored.exportedPartition) !== partition)
      return `partition "${partition}" is not "${partitionOf(stored.exportedPartition)}", by which this peer is known; peer again to accept it`
    // The trust bundle must have the partition that the peering shows, because operators rely on that value, and whoever passes on a
    // peering token can alter the partition in it.
    const remote = tables.peering(peer).value?.remote
    if ((!stored || mayChange) && (remote?.partition || remote?.datacenter) && partitionOf(remote.partition) !== partition)
      return `it is of the partition "${partition}", but the peering was made with "${clip(partitionOf(remote.partition))}"; peer again with a token as it was generated`
    const bundle = { peer, trustDomain, rootPems, exportedPartition }
    if (!stored || !isSameCluster(stored, bundle) || String(stored.rootPems) !== String(rootPems)) {
      if (await records.peerKeys.refuses(bundle, stored === undefined))
        return { code: grpcCodes.permissionDenied, message: 'its keys were refused, because a copy of the host may have them' }
      if (isUnverified && (await records.owners.wouldInherit(bundle))) return this.#holdPeering()
      await records.peerKeys.remember(stored)
    }
    // A bundle without a valid list lifts no revocation. It may come from a server of the peer that is not upgraded yet.
    const revocations = change.revocations ?? (stored && isSameCluster(stored, bundle) ? stored.revocations : undefined)
    await records.putTrustBundle({ ...bundle, ...(revocations && { revocations }), ...(confirmation && { confirmation }) })
    this.mayChangeTrustDomain = false
    return undefined
  }

  async #holdPeering(): Promise<StoreError> {
    const { records, peer, onHeld } = this.#options
    await records.update(peer, current => current && { ...current, hold: current.hold ?? 'other-cluster' })
    onHeld?.()
    return 'the name of this peering belongs to another cluster'
  }

  /** Stores the peer's server addresses and its gateway offer (ways.ts). A follower sends no offer, and the previous offer then stays. */
  async #storeAddresses({ addresses, offer }: Extract<Change, { kind: 'addresses' }>): Promise<string | undefined> {
    const bad = addresses.length > maxAddresses ? `${addresses.length} addresses` : addresses.find(address => !isHostPort(address))
    if (bad !== undefined) return `${clip(bad)} is not a valid peering server address`
    let moved = false
    await this.#options.records.update(this.#options.peer, current => {
      if (!current) return undefined
      const { peerServerAddresses: before = [], formerServerAddresses: former = [] } = current
      // Each new leader of a cluster sends the same addresses in another order.
      moved = before.toSorted().join() !== addresses.toSorted().join()
      if (!moved) return offer && { ...current, offer }
      const gone = [...new Set([...before, ...former])].filter(address => !addresses.includes(address)).slice(0, maxFormer)
      return {
        ...current,
        ...(offer && { offer }),
        peerServerAddresses: addresses,
        ...(gone.length > 0 && { formerServerAddresses: gone }),
      }
    })
    if (moved) this.#options.onAddresses?.()
    return undefined
  }

  #overLimit(name: string, instances: number, bytes: number): string | undefined {
    const held = this.#held.get(name.toLowerCase()) ?? { instances: 0, bytes: 0 }
    const { services, instances: maxInstances, bytes: maxBytes } = this.#limits
    // A mesh service takes two entries: itself and its virtual proxy.
    if (instances > 0 && held.instances === 0 && this.#held.size >= 2 * services) return `a peer may export ${services} services at most`
    if (this.#instances - held.instances + instances > maxInstances) return `a peer may export ${maxInstances} instances at most`
    if (this.#bytes - held.bytes + bytes > maxBytes) return `a peer may export ${maxBytes} bytes at most`
    return undefined
  }

  #hold(service: string, instances: number, bytes: number): void {
    const name = service.toLowerCase()
    const held = this.#held.get(name) ?? { instances: 0, bytes: 0 }
    this.#instances += instances - held.instances
    this.#bytes += bytes - held.bytes
    if (instances === 0) this.#held.delete(name)
    else this.#held.set(name, { instances, bytes })
  }
}

/** Explains why a trust bundle is refused; undefined when it is accepted. */
export function bundleProblem(
  trustDomain: string,
  rootPems: readonly string[],
  known: { own: string; pinned: string | undefined; others: readonly { peer: string; trustDomain: string }[] },
): StoreError | undefined {
  if (!/^[a-z0-9][a-z0-9._-]{0,254}$/.test(trustDomain)) return `"${clip(trustDomain)}" is not a trust domain`
  if (isGuestTrustDomain(trustDomain)) return `trust domain "${trustDomain}" is reserved for guests`
  if (trustDomain === known.own) return `trust domain "${trustDomain}" is this cluster's own`
  if (known.others.some(other => other.trustDomain === trustDomain))
    return { code: grpcCodes.alreadyExists, message: `trust domain "${trustDomain}" belongs to another peer` }
  if (known.pinned !== undefined && known.pinned !== trustDomain) {
    return `trust domain "${trustDomain}" is not "${known.pinned}", by which this peer is known; peer again to accept it`
  }
  if (rootPems.length === 0 || rootPems.length > maxRoots) return `a trust bundle needs 1 to ${maxRoots} roots, not ${rootPems.length}`
  const areCas = rootPems.every(pem => {
    const read = readRootCertificate(pem)
    return read.ok && read.ca
  })
  return areCas ? undefined : 'a root of the trust bundle is not a CA certificate'
}
