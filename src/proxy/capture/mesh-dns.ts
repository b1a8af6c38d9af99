/**
 * The DNS server of a transparent sidecar. It resolves mesh names with the sidecar's token, so the catalog need not be open to anonymous readers, and
 * forwards other queries. No answer may be cached, so a service resolves as soon as it is exported.
 */
import { Resolver } from 'node:dns'
import { systemClock } from '../../lib/clock.ts'
import { isPlain, readQuery, type Query } from '../../wire/dns/query.ts'
import { rcodes, rrTypes, type DnsRecord, type Rcode } from '../../wire/dns/records.ts'
import { Recursors, type Transport } from '../../wire/dns/recursors.ts'
import { writeRefusal, writeReply } from '../../wire/dns/writer.ts'
import type { NameResolver } from '../by-name/name-resolver.ts'
import { keyOfHost } from '../by-name/proxy-requests.ts'

const agentDns = '127.0.0.1:8600'
const rereadMs = 5000

const recursorsAt = (addresses: string[]) => new Recursors({ addresses, strategy: 'sequential', timeoutMs: 2000, clock: systemClock })

export class MeshDns {
  readonly #resolver: NameResolver
  readonly #agent = recursorsAt([agentDns])
  #system = { servers: '', recursors: recursorsAt([]), readMs: -Infinity }

  constructor(resolver: NameResolver) {
    this.#resolver = resolver
  }

  /** Returns undefined unless the message asks for a name in the mesh. */
  answer(message: Buffer): Promise<Buffer | undefined> | undefined {
    const read = readQuery(message)
    return read.kind === 'query' ? this.#ownAnswer(read.query) : undefined
  }

  /** `isStubZone`: the query comes from the host's resolver, so it must not go back there. systemd-resolved also sends names outside `.consul`. */
  async respond(message: Buffer, transport: Transport, isStubZone: boolean): Promise<Buffer | undefined> {
    const read = readQuery(message)
    if (read.kind !== 'query') return read.kind === 'refused' ? writeRefusal(read) : undefined
    const { query } = read
    const own = this.#ownAnswer(query)
    if (own) return own
    if (isStubZone && query.labels.at(-1)?.toLowerCase() !== 'consul') return reply(query, rcodes.refused)
    const forwarded = await (isStubZone ? this.#agent : this.#systemRecursors()).ask(query, transport)
    forwarded?.writeUInt16BE(query.id, 0)
    return forwarded ?? reply(query, rcodes.serverFailure)
  }

  close(): void {
    this.#agent.close()
    this.#system.recursors.close()
  }

  #ownAnswer(query: Query): Promise<Buffer | undefined> | undefined {
    const key = isPlain(query) ? keyOfHost(query.name, this.#resolver) : undefined
    return key === undefined ? undefined : this.#lookUp(query, key)
  }

  async #lookUp(query: Query, key: string): Promise<Buffer | undefined> {
    const { address, refusal = { reason: 'unknown', text: `${query.name} has no virtual address` } } = await this.#resolver.lookUp(key)
    if (address !== undefined)
      return reply(query, rcodes.noError, query.type === rrTypes.a ? [{ type: 'A', name: query.name, ttl: 0, address }] : [])
    this.#resolver.logRefusal(key, refusal)
    return reply(query, refusal.reason === 'unavailable' ? rcodes.serverFailure : rcodes.nameError)
  }

  /** Follows changes of resolv.conf. */
  #systemRecursors(): Recursors {
    const { servers, recursors, readMs } = this.#system
    if (performance.now() - readMs < rereadMs) return recursors
    const current = new Resolver().getServers()
    this.#system = {
      servers: current.join(),
      recursors: current.join() === servers ? recursors : recursorsAt(current),
      readMs: performance.now(),
    }
    return this.#system.recursors
  }
}

export function reply(query: Query, rcode: Rcode, answer: DnsRecord[] = []): Buffer | undefined {
  const flags = { authoritative: true, truncated: false, recursionAvailable: true, opt: true }
  return writeReply(query, { ...flags, rcode, answer, authority: [], additional: [] }, { compress: true })
}
