/**
 * The names of a host with `up --dns`, as the sidecar of `host` has them in its plan. It answers DNS queries for them and for nothing else,
 * and lists them in a file for the root process that maintains /etc/hosts (wire/dns/host-names.ts).
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { messageOf } from '../../lib/errors.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import type { Logger } from '../../lib/log.ts'
import type { HostPort } from '../../lib/net/address.ts'
import { addressBytes, addressText } from '../../lib/net/address-bytes.ts'
import { hostKey, hostsOfService } from '../../mesh/names/imported-hosts.ts'
import { keyAtPort } from '../../mesh/plan/named-ports.ts'
import { localhostAddresses } from '../../mesh/names/partner-sites.ts'
import { hostOf, parseMeshName } from '../../mesh/plan/mesh-names.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { capturePorts } from '../../mesh/plan/transparent.ts'
import { isVirtualAddress } from '../../mesh/plan/virtual-address.ts'
import { names, type NameRefusal } from '../../mesh/snapshot/snapshot.ts'
import { isPlain, readQuery, type Query } from '../../wire/dns/query.ts'
import { rcodes, rrTypes, type DnsRecord } from '../../wire/dns/records.ts'
import { writeRefusal } from '../../wire/dns/writer.ts'
import {
  decodeCapturePort,
  encodeCapturePort,
  encodeHostNames,
  type HostNameTable,
  hostNamesFile,
  isHostName,
  nowhere,
  probe,
} from '../../wire/dns/host-names.ts'
import { reply } from './mesh-dns.ts'

/** The forms in which Consul's clients look a peer's service up. They get the answers of its virtual name. */
const serviceName = /^(?:_(.+)\._tcp|(.+))\.service\.([^.]+)\.peer\.consul$/

export class HostWideNames {
  table: HostNameTable = new Map()
  #port: number | undefined
  readonly #file: string | undefined
  readonly #logger: Logger
  #plan: SidecarPlan | undefined
  #keys = new Map<string, string>()
  #listed = ''
  #written: { listed: string; port: number } | undefined

  constructor(cacheDir: string | undefined, logger: Logger) {
    this.#file = cacheDir ? join(cacheDir, hostNamesFile) : undefined
    this.#logger = logger
  }

  /** The capture port. It starts as that of the previous process, so that a hot restart inherits the socket. */
  get port(): number {
    return (this.#port ??= storedPort(this.#file) ?? capturePorts.outbound)
  }

  set port(port: number) {
    this.#port = port
    this.#write()
  }

  update(plan: SidecarPlan): void {
    if (plan.names !== this.#plan?.names || plan.self !== this.#plan.self) {
      this.#keys = new Map(Array.from(plan.names, ([key, { address = nowhere }]) => [address, key]))
      this.table = tableOf(plan)
      this.#listed = encodeHostNames(this.table)
    }
    this.#plan = plan
    this.#write()
  }

  #write(): void {
    const { port } = this
    if (this.#file === undefined || (this.#listed === this.#written?.listed && port === this.#written.port)) return
    try {
      replaceFile(this.#file, encodeCapturePort(port) + this.#listed, 0o644, { durable: false })
      this.#written = { listed: this.#listed, port }
    } catch (error) {
      this.#logger.error({ error: messageOf(error) }, 'cannot store the names of this host, so /etc/hosts is out of date: check the disk')
    }
  }

  /** Returns the key of the service at a virtual address and port. `refusal` is set if there is none, or if it has no upstream. */
  at({ host, port }: HostPort): { key: string; refusal: NameRefusal | undefined } {
    const name = this.#keys.get(host)
    if (name === undefined)
      return { key: '', refusal: { reason: 'unknown', text: `${host} is no partner's service; "isthmus status" lists their names` } }
    const key = keyAtPort(name, port, this.#plan?.self)
    return typeof key === 'string' ? { key, refusal: this.#plan?.names.get(key)?.refusal } : { key: host, refusal: key }
  }

  respond(message: Buffer): Buffer | undefined {
    const read = readQuery(message)
    if (read.kind !== 'query') return read.kind === 'refused' ? writeRefusal(read) : undefined
    return isPlain(read.query) ? this.#answer(read.query) : reply(read.query, rcodes.notImplemented)
  }

  #answer(query: Query): Buffer | undefined {
    const host = hostKey(query.name)
    const withAddress = (address: string) =>
      reply(query, rcodes.noError, query.type === rrTypes.a ? [{ type: 'A', name: query.name, ttl: 0, address }] : [])
    if (host === probe.name) return withAddress(probe.address)
    const hex = /^([\da-f]{8})\.addr\.consul$/.exec(host)?.[1]
    if (hex) return withAddress(addressText(Buffer.from(hex, 'hex')))
    const [, underscored, plain, peer] = serviceName.exec(host) ?? []
    const name = peer ? { service: underscored ?? plain!, peer } : parseMeshName(host, this.#plan?.self)
    if (name === undefined) return reply(query, host.endsWith('.consul') ? rcodes.nameError : rcodes.refused)
    const listen = this.#plan?.upstreams.get(names.of(name))?.resource.listen
    if (query.type === rrTypes.srv && listen) return reply(query, rcodes.noError, ...portRecords(query.name, listen))
    const address = this.#plan?.names.get(names.of(name))?.address
    return address === undefined ? reply(query, rcodes.nameError) : withAddress(address)
  }
}

function storedPort(file: string | undefined): number | undefined {
  try {
    return file === undefined ? undefined : decodeCapturePort(readFileSync(file, 'latin1'))
  } catch {
    return undefined
  }
}

/** Returns the answer and the additional records. Every resolver knows `localhost`, whereas only this server knows `addr.consul`. */
function portRecords(name: string, { address, port }: { address: string; port: number }): [DnsRecord[], DnsRecord[]] {
  const isLocalhost = localhostAddresses.has(address)
  if (!isLocalhost && address.includes(':')) return [[], []]
  const target = isLocalhost ? 'localhost.' : `${addressBytes(address).toString('hex')}.addr.consul.`
  const reached: DnsRecord =
    address === '::1'
      ? { type: 'AAAA', name: target, ttl: 0, address }
      : { type: 'A', name: target, ttl: 0, address: isLocalhost ? '127.0.0.1' : address }
  return [[{ type: 'SRV', name, ttl: 0, priority: 1, weight: 1, port, target }], [reached]]
}

/**
 * Returns the address of each host name, in a stable order. If there are too many, the root process omits the last ones. So the imported
 * hosts come first, which would otherwise lead to their public addresses, and the names that refuse every call come last.
 */
function tableOf({ names: known, self }: SidecarPlan): Map<string, string> {
  const entries: { host: string; address: string; rank: number }[] = [{ host: probe.name, address: probe.address, rank: 0 }]
  const imported = Map.groupBy(self.importedHosts ?? [], each => each.peer)
  // A partner chooses the hosts of a pattern, and must not take one that the operator has given to another service.
  const exact = new Set(self.importedHosts?.map(each => each.host))
  for (const key of [...known.keys()].sort()) {
    const [name, { address = nowhere, refusal }] = [names.parse(key), known.get(key)!]
    const ofPeer = imported.get(name.peer) ?? []
    const isOwn = (host: string) => !exact.has(host) || ofPeer.some(each => each.host === host && each.service === name.service)
    for (const host of [hostOf(name), ...hostsOfService(ofPeer, name).filter(isOwn)])
      if (name.peer !== '' && isHostName(host) && isVirtualAddress(address))
        entries.push({ host, address, rank: exact.has(host) ? 0 : host !== hostOf(name) ? 1 : refusal ? 3 : 2 })
  }
  return new Map(entries.sort((a, b) => a.rank - b.rank).map(({ host, address }) => [host, address]))
}
