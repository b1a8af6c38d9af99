/**
 * The DNS server of a transparent sidecar. It resolves mesh names and imported hosts with the sidecar's token, so the catalog need not be open to anonymous readers, and
 * forwards other queries. No answer may be cached, so a service resolves as soon as it is exported.
 */
import { systemClock } from '../../lib/clock.ts'
import { readResolvConf, type ResolvConf } from '../../lib/dial/resolv-conf.ts'
import { domainOf, hostKey, isInDomain } from '../../mesh/names/imported-hosts.ts'
import { portsOf } from '../../mesh/plan/named-ports.ts'
import type { NameResource } from '../../mesh/snapshot/snapshot.ts'
import { isPlain, readQuery, type Query } from '../../wire/dns/query.ts'
import { rcodes, rrTypes, type DnsRecord, type Rcode } from '../../wire/dns/records.ts'
import { Recursors, type Transport } from '../../wire/dns/recursors.ts'
import { writeRefusal, writeReply } from '../../wire/dns/writer.ts'
import type { NameResolver } from '../by-name/name-resolver.ts'
import { keyOfHost } from '../by-name/proxy-requests.ts'

const agentDns = '127.0.0.1:8600'
const rereadMs = 5000

export class MeshDns {
  readonly #resolver: NameResolver
  readonly #recursors = new Map<string, Recursors>()
  #system: ResolvConf | undefined
  #readMs = -Infinity

  constructor(resolver: NameResolver) {
    this.#resolver = resolver
  }

  /** Returns undefined unless the message asks for a name in the mesh. */
  answer(message: Buffer): Promise<Buffer | undefined> | undefined {
    const read = readQuery(message)
    return read.kind === 'query' ? this.#ownAnswer(read.query) : undefined
  }

  /**
   * Answers a query for a mesh name, and forwards any other. `isStubZone` is true if the query comes from the host's resolver, so it must
   * not be forwarded back to that resolver. Such a query is not always for a `.consul` name: systemd-resolved sends others too.
   */
  async respond(message: Buffer, transport: Transport, isStubZone: boolean): Promise<Buffer | undefined> {
    const read = readQuery(message)
    if (read.kind !== 'query') return read.kind === 'refused' ? writeRefusal(read) : undefined
    const { query } = read
    const own = this.#ownAnswer(query)
    if (own) return own
    const servers = isStubZone ? this.#serversOfZone(hostKey(query.name)) : this.#resolvConf().servers
    if (servers.length === 0) return reply(query, rcodes.refused)
    const forwarded = await this.#recursorsAt(servers).ask(query, transport)
    forwarded?.writeUInt16BE(query.id, 0)
    return forwarded ?? reply(query, rcodes.serverFailure)
  }

  close(): void {
    for (const each of this.#recursors.values()) each.close()
  }

  #ownAnswer(query: Query): Promise<Buffer | undefined> | undefined {
    if (!isPlain(query)) return undefined
    const key = keyOfHost(query.name, this.#resolver)
    if (key !== undefined) return this.#lookUp(query, key)
    return this.#hasSearchSuffix(hostKey(query.name)) ? Promise.resolve(reply(query, rcodes.nameError)) : undefined
  }

  /**
   * True for a mesh name followed by a search domain, which resolvers also try. It must not be forwarded: a wildcard record in that domain
   * would lead the call out of the mesh.
   */
  #hasSearchSuffix(name: string): boolean {
    const { search } = this.#resolvConf()
    return search.some(domain => name.endsWith(`.${domain}`) && keyOfHost(name.slice(0, -domain.length - 1), this.#resolver) !== undefined)
  }

  /**
   * Returns the name servers to forward to, for a query that the host's resolver sent here. That resolver routes whole domains to the
   * sidecar, so a name that only shares its domain with an imported host is forwarded to the resolver's own upstream servers.
   */
  #serversOfZone(name: string): string[] {
    if (isInDomain(name, 'consul')) return [agentDns]
    return this.#resolver.self?.importedHosts?.some(each => isInDomain(name, domainOf(each))) ? this.#resolvConf().uplinks : []
  }

  async #lookUp(query: Query, key: string): Promise<Buffer | undefined> {
    const listed = portsOf(key, this.#resolver.self)
    const found: NameResource = listed ? { address: listed.addresses[0] } : await this.#resolver.lookUp(key)
    const { address, refusal = { reason: 'unknown', text: `${query.name} has no virtual address` } } = found
    if (address !== undefined)
      return reply(query, rcodes.noError, query.type === rrTypes.a ? [{ type: 'A', name: query.name, ttl: 0, address }] : [])
    this.#resolver.logRefusal(key, refusal)
    return reply(query, refusal.reason === 'unavailable' ? rcodes.serverFailure : rcodes.nameError)
  }

  /** Returns the host's DNS settings. The files are read again after `rereadMs`, so that changes take effect. */
  #resolvConf(): ResolvConf {
    if (this.#system && performance.now() - this.#readMs < rereadMs) return this.#system
    this.#readMs = performance.now()
    return (this.#system = readResolvConf())
  }

  #recursorsAt(addresses: string[]): Recursors {
    const known =
      this.#recursors.get(addresses.join()) ?? new Recursors({ addresses, strategy: 'sequential', timeoutMs: 2000, clock: systemClock })
    this.#recursors.set(addresses.join(), known)
    return known
  }
}

export function reply(query: Query, rcode: Rcode, answer: DnsRecord[] = [], additional: DnsRecord[] = []): Buffer | undefined {
  const flags = { authoritative: true, truncated: false, recursionAvailable: true, opt: true }
  return writeReply(query, { ...flags, rcode, answer, authority: [], additional }, { compress: true })
}
