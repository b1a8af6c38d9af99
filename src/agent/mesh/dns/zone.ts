/**
 * Answers queries for our own zones from memory, without waiting. Names outside the zones that an answer points at are returned in `chase`;
 * the responder asks recursors for them. The work is limited by the size that the reply may have.
 */
import { isIP } from 'node:net'
import { parseDuration } from '../../../lib/duration.ts'
import { describeFreshness } from '../../../mesh/peering/freshness.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { selectNodeAddress, selectServiceAddress, selectServicePort, type AddressChoice } from '../../../mesh/catalog/tagged-addresses.ts'
import type { DnsRecord, Edns, SoaRecord } from '../../../wire/dns/records.ts'
import { rcodes, rrTypes, type Rcode } from '../../../wire/dns/records.ts'
import type { InstanceKind, NamedInstance } from '../../../wire/dns/remote-names.ts'
import { addressBytes } from '../../../lib/net/address-bytes.ts'
import type { DnsConfig } from '../../config/schema.ts'
import { addressRecord, fqdn, hostOf, addressPoolOf, type AddressPool } from './hosts.ts'
import type { Lookup } from './lookup.ts'
import { metaRecords } from './node-meta.ts'
import { withAliases } from './trim.ts'
import { isEmptyNonTerminal, matchZone, parseForm, placeLabels, type Form, type ZoneMatch, type Zones } from './question.ts'

export interface ZoneQuestion {
  labels: readonly string[]
  /** The queried name as received, with its final dot. */
  name: string
  type: number
  edns: Edns | undefined
  /** Number of answers to build: one more than can be sent, so that truncation is detected. */
  wanted: number
  /** Size limit of the reply. */
  bytes: number
}

/** A name outside our zones whose addresses are to be added to a section of the reply. */
export interface Chase {
  name: string
  into: 'answer' | 'additional'
  /** Upper limit of the TTL of the added records. */
  maxTtl: number
}

export interface ZoneAnswer {
  rcode: Rcode
  answer: DnsRecord[]
  authority: DnsRecord[]
  additional: DnsRecord[]
  chase: Chase[]
  /** The answer is valid while these topics are unchanged; undefined if it must not be cached. */
  topics: readonly string[] | undefined
  /** The addresses that an A or AAAA reply picks from. */
  pool: AddressPool | undefined
  /** Whether the answers are in random order. They are then either complete, or more than can be sent. */
  shuffled: boolean
  /** Whether the answer depends on the client's subnet (RFC 7871). */
  scoped: boolean
}

/** Limits for services whose address is another name in our zones: nesting depth, and lookups for one query. */
const maxDepth = 3
const maxInner = 8
const maxServers = 3
/** Records taken from a chased name if the client has no EDNS. */
export const maxChasedRecords = 5

/** The remaining limits for resolving an address that is itself a name: nesting depth, and lookups for the whole query. */
interface FollowLimits {
  depth: number
  budget: { inner: number }
  /** The address family of the client's query. It is needed because names are followed with type ANY. */
  family: AddressChoice['family']
}

export interface ZoneOptions {
  config: DnsConfig
  zones: Zones
  datacenter: string
  translateWanAddrs: boolean
  lookup: Lookup
  nowMs: () => number
}

export class Zone {
  readonly #config: DnsConfig
  readonly #datacenter: string
  readonly #translateWanAddrs: boolean
  readonly #lookup: Lookup
  readonly #nowMs: () => number
  readonly #ttls: Map<string, number>
  readonly #ttlPrefixes: [string, number][]
  readonly zones: Zones

  constructor(options: ZoneOptions) {
    this.#config = options.config
    this.#datacenter = options.datacenter
    this.#translateWanAddrs = options.translateWanAddrs
    this.#lookup = options.lookup
    this.#nowMs = options.nowMs
    this.zones = options.zones
    const ttls = Object.entries(options.config.serviceTtlMs).map(([name, ms]): [string, number] => [name.toLowerCase(), seconds(ms)])
    this.#ttls = new Map(ttls)
    this.#ttlPrefixes = ttls
      .filter(([name]) => name.endsWith('*'))
      .map(([name, ttl]): [string, number] => [name.slice(0, -1), ttl])
      .sort(([a], [b]) => b.length - a.length)
  }

  answer(question: ZoneQuestion, match: ZoneMatch): ZoneAnswer {
    if (question.type === rrTypes.soa) {
      const { ns, glue } = this.#nameServers(match.domain)
      return { ...empty(undefined), answer: [this.#soa(match)], authority: ns, additional: glue }
    }
    if (question.type === rrTypes.ns) {
      const { ns, glue } = this.#nameServers(match.domain)
      return { ...empty(undefined), answer: ns, additional: glue }
    }
    if (question.type === rrTypes.axfr || question.type === rrTypes.ixfr) return { ...empty([]), rcode: rcodes.notImplemented }
    const family = question.type === rrTypes.a ? 4 : question.type === rrTypes.aaaa ? 6 : undefined
    const found = this.#answerForm(question, match, { depth: maxDepth, budget: { inner: maxInner }, family })
    // RFC 8020: resolvers take NXDOMAIN to mean that no name below this one exists.
    if (found.rcode === rcodes.nameError && isEmptyNonTerminal(match, this.#datacenter)) found.rcode = rcodes.noError
    return found
  }

  #answerForm(question: ZoneQuestion, match: ZoneMatch, following: FollowLimits): ZoneAnswer {
    const form = parseForm(match, question.type, this.#datacenter)
    switch (form.form) {
      case 'service':
      case 'connect':
      case 'ingress':
        return this.#serviceAnswer(form, question, match, following)
      case 'query':
        return this.#queryAnswer(form, question, match, following)
      case 'node':
        return this.#nodeAnswer(form, question, match, following)
      case 'virtual': {
        const { value: address, topics } = this.#lookup.virtualAddress(form)
        // Return the address record for any query type. As in Consul, the labels left of the zone are in lower case in the record's name.
        const name = `${match.rest.join('.')}.${match.domain}`
        const record = address === undefined ? undefined : addressRecord(name, address, this.#nodeTtl)
        return record ? { ...empty(topics), answer: [record] } : this.nameError(match, topics)
      }
      case 'address': {
        const record = addressRecord(form.name, form.address, this.#nodeTtl)!
        return wants(question.type, record.type, [rrTypes.any])
          ? { ...empty([]), answer: [record] }
          : { ...empty([]), additional: [record] }
      }
      case 'nothing':
        return empty([])
      case 'unknown':
        return this.nameError(match, [])
    }
  }

  /** NXDOMAIN, with the SOA whose minimum says how long clients may cache it. */
  nameError(match: ZoneMatch, topics: ZoneAnswer['topics']): ZoneAnswer {
    return { ...empty(topics), rcode: rcodes.nameError, authority: [this.#soa(match)] }
  }

  /** The PTR record for an address of our cluster: always in the primary domain, with TTL 0. */
  reverse(name: string, address: string): ZoneAnswer | undefined {
    const found = this.#lookup.reverse(address)
    if (found === undefined) return undefined
    return { ...empty(undefined), answer: [{ type: 'PTR', name, ttl: 0, target: `${found}.${this.zones.primary.join('.')}.` }] }
  }

  #serviceAnswer(
    form: Extract<Form, { form: InstanceKind }>,
    question: ZoneQuestion,
    match: ZoneMatch,
    following: FollowLimits,
  ): ZoneAnswer {
    const { value: instances, topics } = this.#lookup.instances(form)
    const context: ServiceContext = {
      question,
      match,
      datacenter: this.#datacenter,
      peer: form.form === 'service' ? form.peer : '',
      partition: form.partition,
      ttl: this.#serviceTtl(form.service),
      ...following,
      out: empty(topics),
    }
    const drawn = this.#lookup.drawn(instances)
    if (question.type === rrTypes.srv) {
      this.#srvRecords(drawn, context)
      context.out.shuffled = instances.length > 1
    } else {
      this.#hostRecords(drawn, context)
      if (question.type === rrTypes.txt && context.peer !== '' && instances.length > 0) this.#addFreshness(form.service, context)
      context.out.pool = addressPoolOf(instances, question, this.#choice(context))
      if (context.out.answer.length > 1 && !context.out.pool) context.out.topics = undefined
    }
    return this.#finish(instances.length > 0, context)
  }

  /** Like a service, but in the order that the prepared query gives. Not cached: the result may depend on the client. */
  #queryAnswer(form: Extract<Form, { form: 'query' }>, question: ZoneQuestion, match: ZoneMatch, following: FollowLimits): ZoneAnswer {
    const found = this.#lookup.query(form)
    if (!found) return this.nameError(match, undefined)
    const { instances } = found
    const own = found.ttl === '' ? undefined : parseDuration(found.ttl)
    const context: ServiceContext = {
      question,
      match,
      datacenter: found.datacenter,
      peer: found.peerName,
      partition: form.partition,
      ttl: own === undefined ? this.#serviceTtl(found.service.toLowerCase()) : seconds(own),
      ...following,
      out: { ...empty(undefined), scoped: true },
    }
    if (question.type === rrTypes.srv) this.#srvRecords(instances, context)
    else this.#hostRecords(instances, context)
    return this.#finish(instances.length > 0, context)
  }

  #choice({ family, peer }: Pick<ServiceContext, 'family' | 'peer'>): AddressChoice {
    return { family, wan: this.#translateWanAddrs && peer !== '' }
  }

  /** NXDOMAIN without instances. Instances without a record of the queried type give an empty answer with an SOA. */
  #finish(found: boolean, { out, match }: ServiceContext): ZoneAnswer {
    if (!found) return this.nameError(match, out.topics)
    if (out.answer.length === 0) out.authority.push(this.#soa(match))
    return out
  }

  /** isthmus only: a TXT query for an imported service also returns the age of its data, as the first record. Never cached: its TTL is 0. */
  #addFreshness(service: string, { question, peer, partition, out }: ServiceContext): void {
    const text = `isthmus-freshness=${describeFreshness(this.#lookup.freshness(peer, service, partition))}`
    out.answer.unshift({ type: 'TXT', name: question.name, ttl: 0, text })
    out.topics = undefined
  }

  /** Address records without duplicates. A single CNAME if no instance has an address. */
  #hostRecords(instances: Iterable<NamedInstance>, context: ServiceContext): void {
    const { question, ttl, out } = context
    const limit = Math.min(question.wanted, this.#config.aRecordLimit || Number.POSITIVE_INFINITY)
    const seen = new Set<string>()
    const choice = this.#choice(context)
    let alias: string | undefined
    for (const { instance } of instances) {
      const host = hostOf(instance, question.name, choice)
      if (host === undefined) continue
      if (isIP(host) === 0) {
        alias ??= host
        continue
      }
      const record = addressRecord(question.name, host, ttl)!
      if (seen.has(record.address) || !wants(question.type, record.type, [rrTypes.any, rrTypes.txt])) continue
      seen.add(record.address)
      out.answer.push(record)
      if (out.answer.length >= limit) break
    }
    if (out.answer.length === 0 && alias !== undefined) {
      out.answer.push({ type: 'CNAME', name: question.name, ttl, target: fqdn(alias) })
      this.#follow(alias, 'answer', context)
    }
  }

  #srvRecords(instances: Iterable<NamedInstance>, context: ServiceContext): void {
    const { question, ttl, out } = context
    const seen = new Set<string>()
    const choice = this.#choice(context)
    for (const { instance, weight } of instances) {
      const { node, service } = instance
      const port = selectServicePort(service, choice) ?? 0
      const serviceAddress = selectServiceAddress(service, choice)
      const key = `${node.node} ${serviceAddress} ${port}`
      const host = hostOf(instance, question.name, choice)
      if (seen.has(key) || host === undefined) continue
      seen.add(key)
      const nodeName = this.#nodeName(node.node, context)
      const target = this.#srvTarget(host, host !== serviceAddress && host === node.address ? nodeName : undefined, context)
      out.answer.push({ type: 'SRV', name: question.name, ttl, priority: 1, weight, port, target })
      const address = addressRecord(target, host, ttl)
      if (address) out.additional.push(address)
      else this.#follow(host, 'additional', context)
      if (this.#config.enableAdditionalNodeMetaTxt && mayFit(out, question)) out.additional.push(...metaRecords(nodeName, node, ttl))
      if (out.answer.length >= question.wanted) break
    }
  }

  /** Target of an SRV record: `nodeName` for the node's untagged address, an `addr` name for any other, or the given name. */
  #srvTarget(host: string, nodeName: string | undefined, { match, peer, datacenter }: ServiceContext): string {
    if (isIP(host) === 0) return fqdn(host)
    if (nodeName !== undefined) return nodeName
    // Names of a peer's instances have no datacenter label.
    const place = peer === '' ? `${datacenter}.` : ''
    return `${addressBytes(host).toString('hex')}.addr.${place}${match.domain}`
  }

  #nodeName(node: string, context: ServiceContext): string {
    return `${node}.node.${placeLabels(context, this.#lookup.partition)}.${context.match.domain}`
  }

  /** Resolves an instance address that is a name: at once inside our zones, through `chase` outside of them. */
  #follow(
    host: string,
    into: Chase['into'],
    { question, depth, budget, family, ttl: maxTtl, out }: Omit<ServiceContext, 'match' | 'datacenter' | 'peer' | 'partition'>,
  ): void {
    // The reply now also depends on the catalog data behind `host`, which is not tracked, so it must not be cached.
    out.topics = undefined
    const labels = fqdn(host).slice(0, -1).split('.')
    const match = matchZone(labels, this.zones)
    if (!match) {
      if (!out.chase.some(each => each.name === fqdn(host))) out.chase.push({ name: fqdn(host), into, maxTtl })
      return
    }
    if (depth < 1 || budget.inner < 1) return
    budget.inner -= 1
    const limit = question.edns ? question.wanted : maxChasedRecords
    const inner = this.#answerForm(
      { labels, name: fqdn(host), type: rrTypes.any, edns: question.edns, wanted: limit, bytes: question.bytes },
      match,
      { depth: depth - 1, budget, family },
    )
    const records = inner.answer.filter(record => record.type === 'A' || record.type === 'AAAA' || record.type === 'CNAME')
    out[into].push(...withAliases(records, limit).map(record => withinTtl(record, maxTtl)))
    out.chase.push(...inner.chase.map(chase => ({ ...chase, into, maxTtl: Math.min(chase.maxTtl, maxTtl) })))
  }

  #nodeAnswer(form: Extract<Form, { form: 'node' }>, question: ZoneQuestion, match: ZoneMatch, following: FollowLimits): ZoneAnswer {
    const { value: node, topics } = this.#lookup.node(form)
    if (!node) return this.nameError(match, topics)
    const { type, name } = question
    const out = empty(topics)
    const ttl = this.#nodeTtl
    // Other types get an empty answer without an SOA, as in Consul.
    if (type !== rrTypes.a && type !== rrTypes.aaaa && type !== rrTypes.txt && type !== rrTypes.any) return out
    const address = selectNodeAddress(node, this.#choice({ family: following.family, peer: form.peer }))
    const record = addressRecord(name, address, ttl)
    if (record && wants(type, record.type, [rrTypes.any])) out.answer.push(record)
    if (!record && type !== rrTypes.txt && address !== '') {
      out.answer.push({ type: 'CNAME', name, ttl, target: fqdn(address) })
      this.#follow(address, 'answer', { question, ttl: Number.POSITIVE_INFINITY, out, ...following })
    }
    const explicit = type === rrTypes.txt || type === rrTypes.any
    if (explicit || this.#config.enableAdditionalNodeMetaTxt) {
      out[explicit ? 'answer' : 'additional'].push(...metaRecords(name, node, ttl))
    }
    return out
  }

  /** NS records of up to three servers, owned by the queried zone. Skips nodes whose name is not a valid DNS label. */
  #nameServers(domain: string): { ns: DnsRecord[]; glue: DnsRecord[] } {
    const ns: DnsRecord[] = []
    const glue: DnsRecord[] = []
    const place = placeLabels({ datacenter: this.#datacenter, peer: '', partition: defaultPartition }, this.#lookup.partition)
    for (const node of this.#lookup.servers()) {
      if (!/^[A-Za-z0-9-]{1,63}$/.test(node.node)) continue
      const target = `${node.node}.node.${place}.${domain}`.toLowerCase()
      ns.push({ type: 'NS', name: domain, ttl: this.#nodeTtl, target })
      const address = addressRecord(target, selectNodeAddress(node, { wan: false }), this.#nodeTtl)
      if (address) glue.push(address)
      if (ns.length === maxServers) break
    }
    return { ns, glue }
  }

  /** The SOA of the zone's apex. For the apex of the alternative domain Consul returns the primary domain's, and so does this method. */
  #soa(match: ZoneMatch): SoaRecord {
    const labels = match.zone === 'alternative' && match.rest.length > 0 ? this.zones.alternative! : this.zones.primary
    const domain = `${labels.join('.')}.`
    const { refresh, retry, expire, minTtl } = this.#config.soa
    return {
      type: 'SOA',
      name: domain,
      ttl: minTtl,
      mname: `ns.${domain}`,
      rname: `hostmaster.${domain}`,
      serial: Math.floor(this.#nowMs() / 1000),
      refresh,
      retry,
      expire,
      minimum: minTtl,
    }
  }

  get #nodeTtl(): number {
    return seconds(this.#config.nodeTtlMs)
  }

  /** Returns a service's TTL, by exact name, else by the longest matching `prefix*`. */
  #serviceTtl(service: string): number {
    return this.#ttls.get(service) ?? this.#ttlPrefixes.find(([prefix]) => service.startsWith(prefix))?.[1] ?? 0
  }
}

interface ServiceContext extends FollowLimits {
  question: ZoneQuestion
  match: ZoneMatch
  /** Datacenter of the instances; not used for a peer's. */
  datacenter: string
  peer: string
  /** Undefined for the agent's own partition. */
  partition: string | undefined
  ttl: number
  out: ZoneAnswer
}

function empty(topics: ZoneAnswer['topics']): ZoneAnswer {
  return {
    rcode: rcodes.noError,
    answer: [],
    authority: [],
    additional: [],
    chase: [],
    topics,
    pool: undefined,
    shuffled: false,
    scoped: false,
  }
}

/** False once the reply is certainly too long (a record has at least 13 bytes): TXT records would be dropped, so they are not built. */
function mayFit({ answer, additional }: ZoneAnswer, question: ZoneQuestion): boolean {
  return 13 * (answer.length + additional.length) <= question.bytes
}

/** Caps a record's TTL, so that it is cached no longer than its own zone or the service that points at it allows. */
export function withinTtl(record: DnsRecord, maxTtl: number): DnsRecord {
  return { ...record, ttl: Math.min(record.ttl, maxTtl) }
}

function seconds(ms: number): number {
  return Math.max(0, Math.min(0x7fffffff, Math.floor(ms / 1000)))
}

/** True if a query of this type gets address records of this family; `also` lists query types that get both families. */
function wants(type: number, record: 'A' | 'AAAA', also: number[]): boolean {
  return type === (record === 'A' ? rrTypes.a : rrTypes.aaaa) || also.includes(type)
}
