/**
 * Writes imported services. All keys start with the peer's own prefixes, so these writes cannot change local data or that of another peer.
 * The instances of a service (a set) are stored as one row each, under a generation id. They become visible with the set's record, which is
 * written last or together with all changes. So changing one instance of a large set writes one row.
 * A name on the peer's list of exported services has a virtual address even without instances, which tells a service that is down from one
 * that is gone.
 */
import { randomBytes } from 'node:crypto'
import { MeshError } from '../../../../lib/errors.ts'
import { KeyedMutex } from '../../../../lib/keyed-mutex.ts'
import { peerNamePattern } from '../../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { Grant } from '../../../../mesh/sharing/terms.ts'
import { storeLimits, type Op, type Store } from '../../store/store.ts'
import { putRecord } from '../commit.ts'
import { differences, digestOf, ImportRows, type ImportRow, type WrittenSet } from './import-rows.ts'
import { ImportWriter } from './import-writer.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { keys } from '../keys.ts'
import type { ImportedService, VirtualIp } from '../records.ts'
import type { Tables } from '../tables/tables.ts'
import type { VirtualIps } from '../virtual-ips.ts'
import { lastResortMeta } from '../../../../mesh/routing/drain.ts'

/**
 * A batch stays well below the store's limits, because the set's record, a virtual address and the deletion of old generations must fit
 * into the same transaction.
 */
const maxBatchRows = storeLimits.batchOps - 48
const maxBatchBytes = 768 * 1024
const maxOld = 32
/** Concurrent transactions for one large set. More would block the process for too long. */
const batchesAtOnce = 8
/** Every ASCII name fits into a key of this length. A longer key might exceed the store's limit, and fail the whole list. */
const maxListedKeyLength = 1024
/** A peer's surplus reservations are deleted after this many removals, because a peer may never send a list. */
const removalsPerCleanup = 1000

const syntheticSuffix = '-sidecar-proxy'
const encoder = new TextEncoder()

export class Imports {
  readonly #store: Store
  readonly #tables: Tables
  readonly #virtualIps: VirtualIps
  readonly #writer: ImportWriter
  /** One lock for each peer and service, so that the writes of a service stay in order. */
  readonly #locks = new KeyedMutex()
  readonly #rows = new ImportRows()
  /** The row hashes that this process last stored, by peer and service. They are valid while the set's record is unchanged. */
  readonly #written = new Map<string, WrittenSet>()
  /** The number of sets that each peer has removed since its surplus reservations were last deleted. */
  readonly #removals = new Map<string, number>()

  constructor(options: { store: Store; tables: Tables; virtualIps: VirtualIps }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#virtualIps = options.virtualIps
    this.#writer = new ImportWriter(options.store, options.tables)
  }

  /** Replaces the instances of a peer's service. Returns the digest stored in the set's record, or undefined for an empty set. */
  async replace(peer: string, service: string, instances: CheckServiceNode[], receivedAtMs: number): Promise<string | undefined> {
    checkPeer(peer)
    return this.#locks.run(lockKey(peer, service), async () => {
      if (instances.length > 0) return this.#replace(peer, service, instances, receivedAtMs)
      await this.#remove(peer, service)
      return undefined
    })
  }

  async sweep(peer: string, keep: (service: string) => boolean): Promise<void> {
    checkPeer(peer)
    const gone = this.#tables.importedServices(peer).value.filter(record => !keep(record.service))
    await Promise.all(gone.map(({ service }) => this.#locks.run(lockKey(peer, service), () => this.#remove(peer, service))))
    await this.#collect(peer)
  }

  /** Gives each name a virtual address, and releases the addresses of the peer's other names. Call it while no set is being written. */
  async list(peer: string, names: readonly string[]): Promise<void> {
    checkPeer(peer)
    const listed = new Set(names.map(nameKey).filter(name => name !== '' && keys.virtualIp(peer, name).length <= maxListedKeyLength))
    const isUsed = (name: string) => listed.has(name) || this.#tables.connectInstances(name, peer).value.length > 0
    const gone = this.#tables.importedNames(peer).value.filter(name => !isUsed(name))
    await this.#write(gone.flatMap(name => this.#virtualIps.release(peer, name)))
    const added = [...listed].filter(name => !this.#tables.importedName(name, peer).value?.isListed)
    await Promise.all(added.map(name => this.#locks.run(lockKey(peer, name + syntheticSuffix), () => this.#list(peer, name))))
    await this.#deleteSurplus(peer)
  }

  async purge(peer: string): Promise<void> {
    checkPeer(peer)
    await this.#locks.idle(`${peer}/`)
    for (const turn of this.#written.keys()) if (turn.startsWith(`${peer}/`)) this.#written.delete(turn)
    this.#removals.delete(peer)
    await this.#write(keys.importedPrefixes(peer).map(prefix => ({ op: 'delete-prefix', prefix })))
  }

  async collect(): Promise<void> {
    for (const peer of this.#tables.importedPeers()) await this.#collect(peer)
  }

  /**
   * If the changes fit into one transaction, they are written to the current generation together with its record. Otherwise the whole set
   * is written as a new generation. Readers see either the old or the new set.
   */
  async #replace(peer: string, service: string, instances: CheckServiceNode[], receivedAtMs: number): Promise<string> {
    const turn = lockKey(peer, service)
    const virtual = this.#claimVirtualIp(peer, service, instances)
    const rows = instances.map(instance => this.#rows.of(instance, { peer, virtualAddress: virtual?.address }))
    const current = this.#tables.importedService(peer, service)
    const whole = current?.service === service && this.#tables.isWhole(peer, service)
    const known = this.#written.get(turn)
    const before = whole && known?.generation === current.generation && known.digest === current.digest ? known : undefined
    const change = before && differences(before, rows)
    const digest = change?.digest ?? digestOf(rows)
    let generation = current?.generation ?? newGeneration()
    if (!whole || current.digest !== digest) {
      const part = before && change && partOf(before.generation, change, { peer, service })
      if (!part) generation = newGeneration()
      const record: ImportedService = { peer, service, generation, chunks: rows.length, digest, receivedAtMs }
      const last = part ?? (await this.#writeAllButLast(record, rows))
      const ops = [...last, putRecord(keys.imported(peer, service), record), ...(virtual?.ops ?? [])]
      // Another write has taken the virtual address: try again with the current or the next one.
      if (!(await this.#writer.write(ops, virtual?.compare))) return this.#replace(peer, service, instances, receivedAtMs)
    }
    if (change && before.generation === generation) {
      for (const name of change.gone) before.rows.delete(name)
      for (const row of change.changed) before.rows.set(row.name, row.hash)
      before.digest = digest
    } else this.#written.set(turn, { generation, digest, rows: new Map(rows.map(row => [row.name, row.hash])) })
    return digest
  }

  /**
   * Writes all but the last rows of a new generation. Returns the operations that must be written with the record: the last rows, and the
   * deletion of older generations.
   */
  async #writeAllButLast({ peer, service, generation }: ImportedService, rows: readonly ImportRow[]): Promise<Op[]> {
    const batches = batchesOf(rows.map(row => putRow(row, { peer, service, generation })))
    const last = batches.pop()!
    for (let i = 0; i < batches.length; i += batchesAtOnce) {
      await Promise.all(batches.slice(i, i + batchesAtOnce).map(batch => this.#write(batch, { early: true })))
    }
    const stale = this.#tables.staleGenerations(peer, service).map(each => each.generation)
    const current = this.#tables.importedService(peer, service)
    if (current) stale.push(current.generation)
    const old = [...new Set(stale)].filter(each => each !== generation).slice(0, maxOld)
    return [...last, ...old.map((each): Op => ({ op: 'delete-prefix', prefix: keys.importedGeneration(peer, service, each) }))]
  }

  async #list(peer: string, name: string): Promise<void> {
    const { ops, compare } = this.#virtualIps.list(peer, name)
    // If another write has taken the virtual address, try again with the next one.
    if (ops.length > 0 && !(await this.#writer.write(ops, compare))) await this.#list(peer, name)
  }

  #claimVirtualIp(peer: string, service: string, instances: CheckServiceNode[]): ReturnType<VirtualIps['claim']> | undefined {
    const of = meshServiceOf(service)
    if (of === undefined || !instances.some(each => each.service.kind === 'connect-proxy')) return undefined
    return this.#virtualIps.claim(peer, of)
  }

  async #remove(peer: string, service: string): Promise<void> {
    this.#written.delete(lockKey(peer, service))
    // Peers often repeat that a service has no instances.
    if (!this.#tables.importedService(peer, service) && this.#tables.staleGenerations(peer, service).length === 0) return
    const of = meshServiceOf(service)
    await this.#writer.write([
      { op: 'delete', key: keys.imported(peer, service) },
      { op: 'delete-prefix', prefix: keys.importedChunks(peer, service) },
      ...(of === undefined ? [] : this.#withoutProxies(peer, of)),
    ])
    const removals = (this.#removals.get(peer) ?? 0) + 1
    this.#removals.set(peer, removals)
    if (removals >= removalsPerCleanup) await this.#deleteSurplus(peer)
  }

  /**
   * Returns the operations for a name that loses its virtual proxies. A listed name keeps its address, and their protocol is stored with
   * it. Any other name loses its address, so the limit of the list also limits the names without instances.
   */
  #withoutProxies(peer: string, name: string): Op[] {
    const known = this.#tables.importedName(name, peer).value
    if (!known?.isListed) return this.#virtualIps.release(peer, name)
    const last = this.#tables.connectInstances(name, peer).value[0]?.service
    const meta = last?.connect.peerMeta
    if (!meta) return []
    const down: VirtualIp = { address: known.address, isListed: true, lastProtocol: Grant.shape.protocol.parse(meta.protocol) }
    if (last.meta?.[lastResortMeta] === 'drained') down.wasDrained = true
    return [putRecord(keys.virtualIp(peer, name), down)]
  }

  async #deleteSurplus(peer: string): Promise<void> {
    this.#removals.delete(peer)
    await this.#write(this.#virtualIps.surplus(peer))
  }

  /** Deletes the rows of unused generations, except for services that are being written. */
  async #collect(peer: string): Promise<void> {
    const stale = this.#tables.staleGenerations(peer).filter(each => !this.#locks.isLocked(lockKey(peer, each.service)))
    await this.#write(
      stale.map((each): Op => ({ op: 'delete-prefix', prefix: keys.importedGeneration(peer, each.service, each.generation) })),
    )
  }

  async #write(ops: readonly Op[], { early = false } = {}): Promise<void> {
    for (let i = 0; i < ops.length; i += storeLimits.batchOps) {
      const { revision } = await this.#store.txn({ ops: ops.slice(i, i + storeLimits.batchOps), early })
      await this.#tables.reached(revision)
    }
  }
}

/** Returns `NAME` for a set called `NAME-sidecar-proxy`, whatever case the peer uses; otherwise undefined. */
function meshServiceOf(set: string): string | undefined {
  return nameKey(set).endsWith(syntheticSuffix) ? set.slice(0, -syntheticSuffix.length) : undefined
}

function lockKey(peer: string, service: string): string {
  return `${peer}/${nameKey(service)}`
}

/** The peer name is part of every key written here, so an invalid name could address other data. */
function checkPeer(peer: string): void {
  if (!peerNamePattern.test(peer)) throw new MeshError('invalid', `"${peer}" is not the name of a peer; give the local name of a peering`)
}

function newGeneration(): string {
  return randomBytes(9).toString('base64url')
}

interface Place {
  peer: string
  service: string
  generation: string
}

function putRow(row: ImportRow, { peer, service, generation }: Place): Op & { op: 'put' } {
  const value = encoder.encode(`[${row.text()}]`)
  if (value.byteLength > maxBatchBytes) {
    const what = `an instance of ${peer}/${service} takes ${value.byteLength} bytes, more than ${maxBatchBytes}`
    throw new MeshError('too-large', `${what}; shorten its meta and tags`)
  }
  return { op: 'put', key: keys.importedChunk(peer, service, generation, row.name), value }
}

/** Returns the operations that update a generation in place, or undefined if they do not fit into one transaction. */
function partOf(
  generation: string,
  { changed, gone }: { changed: readonly ImportRow[]; gone: readonly string[] },
  { peer, service }: { peer: string; service: string },
): Op[] | undefined {
  if (changed.length + gone.length > maxBatchRows) return undefined
  const puts = changed.map(row => putRow(row, { peer, service, generation }))
  if (puts.reduce((sum, put) => sum + put.value.byteLength, 0) > maxBatchBytes) return undefined
  return [...puts, ...gone.map((name): Op => ({ op: 'delete', key: keys.importedChunk(peer, service, generation, name) }))]
}

/** Returns at least one batch. */
function batchesOf(puts: readonly (Op & { op: 'put' })[]): Op[][] {
  const batches: Op[][] = []
  let from = 0
  let bytes = 0
  for (const [i, { value }] of puts.entries()) {
    if (i > from && (i - from >= maxBatchRows || bytes + value.byteLength > maxBatchBytes)) {
      batches.push(puts.slice(from, i))
      from = i
      bytes = 0
    }
    bytes += value.byteLength
  }
  batches.push(puts.slice(from))
  return batches
}
