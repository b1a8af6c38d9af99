/**
 * Answers one DNS message with at most one reply: from the cache, from our zones, or from a recursor. Only names that need a recursor are
 * answered asynchronously. Never throws: an internal error becomes SERVFAIL.
 */
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { isPlain, readQuery, type Query } from '../../../wire/dns/query.ts'
import { classIn, rcodes, rrTypes, type DnsRecord } from '../../../wire/dns/records.ts'
import { writeRefusal, writeReply, type Reply } from '../../../wire/dns/writer.ts'
import type { DnsConfig } from '../../config/schema.ts'
import { AnswerCache, type Template, type Versions } from './answer-cache.ts'
import type { DnsSettings } from './listener.ts'
import { Lookup } from './lookup.ts'
import { NameAwaited, type Names } from './names.ts'
import { isReverse, matchZone, reverseAddress, zonesOf, type ZoneMatch } from './question.ts'
import type { Recursors } from '../../../wire/dns/recursors.ts'
import { fitReply, roomFor, type Transport, withAliases } from './trim.ts'
import { maxChasedRecords, withinTtl, Zone, type Chase, type ZoneAnswer } from './zone.ts'

/** Maximum number of names outside our zones that are looked up for one query. */
const maxChases = 5
const truncatedFlag = 0x02
const headerBytes = 12
/** Size of an OPT record without options, and of the five numbers at the end of an SOA record. */
const optBytes = 11
const soaNumbersBytes = 20

export interface ResponderOptions {
  names: Names
  /** Catalog revisions, which show whether a cached reply is outdated. */
  versions: Versions
  config: DnsSettings
  datacenter: string
  /** The agent's partition; the default partition if absent. */
  partition?: string
  recursors: Recursors
  logger: Logger
  clock?: Clock
  random?: () => number
}

export function createResponder(options: ResponderOptions): Responder {
  const { names, versions, config, datacenter, recursors, logger, clock = systemClock, random = Math.random } = options
  const { domain, altDomain, dnsConfig, translateWanAddrs = false } = config
  const nowMs = () => clock.nowMs()
  const lookup = new Lookup({ names, datacenter, partition: options.partition ?? defaultPartition, random })
  const zone = new Zone({ config: dnsConfig, zones: zonesOf(domain, altDomain), datacenter, translateWanAddrs, lookup, nowMs })
  const createCache = () => new AnswerCache({ tables: versions, nowMs, random })
  return new Responder({ zone, config: dnsConfig, recursors, logger, createCache })
}

export class Responder {
  readonly #zone: Zone
  readonly #config: DnsConfig
  readonly #recursors: Recursors
  readonly #logger: Logger
  readonly #kept: Record<Transport, AnswerCache>

  constructor(options: { zone: Zone; config: DnsConfig; recursors: Recursors; logger: Logger; createCache: () => AnswerCache }) {
    this.#kept = { udp: options.createCache(), tcp: options.createCache() }
    this.#zone = options.zone
    this.#config = options.config
    this.#recursors = options.recursors
    this.#logger = options.logger
  }

  /** Returns the reply, or undefined if the message gets none. Returns a promise only if a recursor or a server must be queried. */
  respond(message: Buffer, transport: Transport): Buffer | undefined | Promise<Buffer | undefined> {
    const caches = this.#kept[transport].get(message)
    if (caches) return caches
    const read = readQuery(message)
    if (read.kind === 'ignored') return undefined
    if (read.kind === 'refused') return writeRefusal(read)
    const { query } = read
    const asked = keyOf(message, query)
    const same = asked === message ? undefined : asked && this.#kept[transport].get(asked)
    if (same) return same
    try {
      const reply = this.#answer(asked, query, transport)
      return reply instanceof Promise ? reply.catch(error => this.#failed(query, error)) : reply
    } catch (error) {
      if (!(error instanceof NameAwaited)) return this.#failed(query, error)
      return error.resume(() => this.respond(message, transport)).catch(reason => this.#failed(query, reason))
    }
  }

  #answer(asked: Buffer | undefined, query: Query, transport: Transport): Buffer | undefined | Promise<Buffer | undefined> {
    // RFC 6891, section 6.1.3: only EDNS version 0 exists.
    if (query.edns && query.edns.version !== 0) return this.#bare(query, rcodes.badVersion)
    if (query.class !== classIn) return this.#bare(query, rcodes.refused)
    const match = matchZone(query.labels, this.#zone.zones)
    if (match) return this.#fromZone(asked, query, match, transport)
    if (isReverse(query.labels)) return this.#fromReverse(query, transport)
    return this.#recursors.configured ? this.#forward(query, transport) : this.#bare(query, rcodes.refused)
  }

  #fromZone(
    asked: Buffer | undefined,
    query: Query,
    match: ZoneMatch,
    transport: Transport,
  ): Buffer | undefined | Promise<Buffer | undefined> {
    // No service name contains a dot, space or control character, so answer NXDOMAIN at once. A lookup could read such a label as two.
    if (!isPlain(query)) return this.#send(query, transport, this.#zone.nameError(match, undefined))
    const room = roomFor(query, transport, this.#config.udpAnswerLimit)
    const found = this.#zone.answer({ ...query, wanted: room.answers + 1, bytes: room.bytes }, match)
    if (found.chase.length > 0 && this.#recursors.configured) {
      return this.#chase(query, found).then(() => this.#send(query, transport, found))
    }
    const reply = this.#send(query, transport, found)
    const template = asked && reply && templateOf(query, reply, found)
    if (template) this.#kept[transport].set(asked, template)
    return reply
  }

  /** Looks up names outside our zones that the answer points at, and adds their records with the TTL of the answer. */
  async #chase(query: Query, found: ZoneAnswer): Promise<void> {
    const look = async (chase: Chase): Promise<DnsRecord[]> => {
      const records = await this.#recursors.resolve(chase.name, query.type)
      const taken = query.edns ? records : withAliases(records, maxChasedRecords)
      return taken.map(record => withinTtl(record, chase.maxTtl))
    }
    const chases = found.chase.slice(0, maxChases)
    const results = await Promise.all(chases.map(look))
    chases.forEach((chase, i) => found[chase.into].push(...results[i]!))
  }

  #fromReverse(query: Query, transport: Transport): Buffer | undefined | Promise<Buffer | undefined> {
    const address = reverseAddress(query.labels)
    const found = address === undefined ? undefined : this.#zone.reverse(query.name, address)
    const asked = query.type === rrTypes.ptr || query.type === rrTypes.any
    if (asked && found) return this.#send(query, transport, found)
    return this.#forward(query, transport)
  }

  async #forward(query: Query, transport: Transport): Promise<Buffer | undefined> {
    const reply = await this.#recursors.ask(query, transport)
    if (!reply) return this.#bare(query, rcodes.serverFailure, true)
    const { bytes } = roomFor(query, transport, this.#config.udpAnswerLimit)
    // If the reply is longer than the client accepts, set TC, so that it retries over TCP.
    const fitting = transport === 'udp' && reply.length > bytes ? truncate(reply, query) : Buffer.from(reply)
    fitting.writeUInt16BE(query.id, 0)
    // Repeat the client's spelling: some clients compare the case of letters.
    query.question.copy(fitting, headerBytes)
    return fitting
  }

  #send(query: Query, transport: Transport, found: ZoneAnswer): Buffer | undefined {
    const reply: Reply = {
      ...found,
      authoritative: true,
      truncated: false,
      recursionAvailable: this.#recursors.configured,
      opt: true,
    }
    const { udpAnswerLimit, enableTruncate, disableCompression } = this.#config
    return fitReply(query, reply, roomFor(query, transport, udpAnswerLimit), { compress: !disableCompression, enableTruncate })
  }

  #bare(query: Query, rcode: Reply['rcode'], recursionAvailable = false): Buffer | undefined {
    const nothing = { answer: [], authority: [], additional: [] }
    return writeReply(
      query,
      { rcode, authoritative: false, truncated: false, recursionAvailable, opt: true, ...nothing },
      { compress: true },
    )
  }

  #failed(query: Query, error: unknown): Buffer | undefined {
    // No server is reachable, or the agent's token is refused. Both are logged elsewhere, once rather than per query.
    if (error instanceof MeshError && (error.code === 'unavailable' || error.code === 'permission-denied'))
      return this.#bare(query, rcodes.serverFailure, this.#recursors.configured)
    logInternalError(this.#logger, error, 'answering a DNS query; replied SERVFAIL', { type: query.type })
    return this.#bare(query, rcodes.serverFailure)
  }
}

/** The cache key of a query: its message without EDNS options that no answer depends on, such as cookies. Undefined with a client subnet. */
function keyOf(message: Buffer, { edns, question }: Query): Buffer | undefined {
  if (!edns?.options) return message
  const end = headerBytes + question.length + optBytes
  // Accept only a question and one OPT record, whose last field is the length of its options.
  if (edns.clientSubnet || message.readUInt32BE(6) !== 0 || message.readUInt16BE(10) !== 1) return undefined
  const plain = Buffer.from(message.subarray(0, end))
  plain.writeUInt16BE(0, end - 2)
  return plain
}

/** The cacheable form of a reply; undefined if the answer must be rebuilt each time. */
function templateOf(query: Query, reply: Buffer, found: ZoneAnswer): Template | undefined {
  const { topics, pool, authority, additional, shuffled } = found
  if (!topics) return undefined
  const end = reply.length - (query.edns ? optBytes : 0)
  const count = reply.readUInt16BE(6)
  // Some answers were left out, and each reply must pick different ones, so do not cache.
  if (shuffled && count < found.answer.length) return undefined
  if (!pool || pool.instances.length < 2 || count === 0) {
    const [soa] = authority
    // Check that the reply still ends with its SOA record, which truncation removes.
    const ends = soa?.type === 'SOA' && additional.length === 0 && reply.readUInt16BE(8) === 1
    return { bytes: reply, topics, serialAt: ends ? end - soaNumbersBytes : 0, draw: undefined, shuffled }
  }
  const firstAt = headerBytes + query.question.length
  const stride = (end - firstAt) / count
  return { bytes: reply, topics, serialAt: 0, draw: { pool, count, firstAt: firstAt + stride - pool.width, stride }, shuffled: false }
}

/** Only the header and question of a reply, with the TC flag. */
function truncate(reply: Buffer, query: Query): Buffer {
  const short = Buffer.from(reply.subarray(0, headerBytes + query.question.length))
  short[2]! |= truncatedFlag
  short.fill(0, 6, headerBytes)
  return short
}
