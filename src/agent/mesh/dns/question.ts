/**
 * Parses a queried name into a zone and a form (service, node, prepared query, ...) without reading the catalog. Labels are compared
 * without regard to case. The zone keeps the spelling of the question, because answers repeat it.
 */
import { isIP } from 'node:net'
import { defaultPartition, partitionNameProblem } from '../../../mesh/names/partition-name.ts'
import { rrTypes } from '../../../wire/dns/records.ts'
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import { addressText } from '../../../lib/net/address-bytes.ts'
import { textOf } from '../../../mesh/match/text.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'

/** Where to look a name up. An empty `datacenter` means the local one. At most one of `datacenter` and `peer` is set. */
export interface Locality {
  datacenter: string
  peer: string
  /** Absent for the agent's own partition. */
  partition?: string
}

export type Form =
  | ({ form: 'service'; service: string; tag: string } & Locality)
  | ({ form: 'connect'; service: string } & Omit<Locality, 'peer'>)
  /** The ingress gateways that expose a service. */
  | ({ form: 'ingress'; service: string } & Omit<Locality, 'peer'>)
  | ({ form: 'virtual'; service: string } & Locality)
  | ({ form: 'node'; node: string } & Locality)
  /** A prepared query, by name or id, or a service in a sameness group. */
  | ({ form: 'query'; query: string | GroupLookup } & Omit<Locality, 'peer'>)
  /** An `addr` name. `name` is the owner name of the record, with the labels left of the zone in lower case. */
  | { form: 'address'; address: string; name: string }
  /** An `addr` name whose length fits no address: an empty answer without an error. */
  | { form: 'nothing' }
  /** NXDOMAIN. */
  | { form: 'unknown' }

export interface Zones {
  /** Labels of the domain, lower case. */
  primary: string[]
  alternative: string[] | undefined
}

export interface ZoneMatch {
  zone: 'primary' | 'alternative'
  /** The zone as the question spells it, with its final dot. */
  domain: string
  /** Labels left of the zone, lower case. */
  rest: string[]
}

export function zonesOf(domain: string, altDomain: string | undefined): Zones {
  const labels = (text: string) =>
    text
      .toLowerCase()
      .split('.')
      .filter(label => label !== '')
  return { primary: labels(domain), alternative: altDomain ? labels(altDomain) : undefined }
}

/** Finds the zone that a name is in. If one zone contains the other, the longer one wins. */
export function matchZone(labels: readonly string[], zones: Zones): ZoneMatch | undefined {
  // DNS labels are bytes; service names in them are UTF-8.
  const lower = labels.map(label => nameKey(textOf(label)))
  const candidates: ('primary' | 'alternative')[] = ['primary', 'alternative']
  const found = candidates
    .filter(name => zones[name] !== undefined && endsWith(lower, zones[name]))
    .sort((a, b) => zones[b]!.length - zones[a]!.length)[0]
  if (!found) return undefined
  const at = labels.length - zones[found]!.length
  return { zone: found, domain: `${labels.slice(at).join('.')}.`, rest: lower.slice(0, at) }
}

function endsWith(labels: string[], suffix: string[]): boolean {
  const at = labels.length - suffix.length
  return at >= 0 && suffix.every((label, i) => labels[at + i] === label)
}

const keywords = new Set(['service', 'connect', 'virtual', 'ingress', 'node', 'query', 'addr'])
const pairKinds = new Set(['ns', 'ap', 'dc', 'peer', 'sg'])
const unknown: Form = { form: 'unknown' }

/** Parses a name inside a zone. Keywords are read from the right, so that a service may be called `node`. `datacenter` is the local one. */
export function parseForm(match: ZoneMatch, type: number, datacenter = ''): Form {
  const { rest } = match
  for (let i = rest.length - 1; i >= 0; i--) {
    const label = rest[i]!
    if (isKeyword(rest, i, datacenter)) return formOf(label, rest.slice(0, i), rest.slice(i + 1), match)
    // `_web._tcp.consul` means the service `web`, for SRV queries only.
    if (type === rrTypes.srv && label.startsWith('_')) return serviceForm(rest.slice(0, i + 1), rest.slice(i + 1))
  }
  return unknown
}

/**
 * Whether the label at `at` is a keyword. It may be the name of a partition or a sameness group instead, as `node` is in
 * `web.service.node.ap`. In a datacenter called `ap`, that `node` is a keyword, and the example names a node.
 */
function isKeyword(labels: readonly string[], at: number, datacenter: string): boolean {
  if (!keywords.has(labels[at]!)) return false
  const next = labels[at + 1]
  if ((next !== 'ap' && next !== 'sg') || next === datacenter) return true
  return !labels.slice(0, at).some(label => (next === 'sg' ? label === 'service' : keywords.has(label)))
}

/** True for names that only have other names below them: the zone, `service.consul`, `_tcp.service.dc1.consul`, `east.peer.consul`, `ap.dc1.dc.consul`. */
export function isEmptyNonTerminal({ rest }: ZoneMatch, datacenter: string): boolean {
  const at = rest.findLastIndex((_, i) => isKeyword(rest, i, datacenter))
  if (at > 1 || (at === 1 && rest[0] !== '_tcp')) return false
  // The name may start with the second label of a pair such as `east.peer`, as in `peer.consul`. `ns.consul` is excluded: it is the name
  // server in the SOA, and does not exist, as in Consul.
  const isHalf = at === -1 && rest.length % 2 === 1 && pairKinds.has(rest[0]!) && (rest.length > 1 || rest[0] !== 'ns')
  const suffix = rest.slice(isHalf ? 1 : at + 1)
  const locality = parseLocality(at === -1 || rest[at] === 'service' ? splitGroup(suffix).others : suffix, 'datacenter')
  return locality !== undefined && (locality.datacenter === '' || locality.datacenter === nameKey(datacenter))
}

function formOf(keyword: string, parts: string[], suffix: string[], match: ZoneMatch): Form {
  switch (keyword) {
    case 'service':
      return serviceForm(parts, suffix)
    case 'connect':
    case 'ingress': {
      const locality = parseLocality(suffix, 'datacenter')
      // `connect` and `ingress` names are not supported for peers. Without this check, a local service of that name would be returned.
      if (!locality || locality.peer !== '' || parts.length === 0) return unknown
      return { form: keyword, service: parts.at(-1)!, ...withoutPeer(locality) }
    }
    case 'virtual': {
      // In Consul 2, `grpc.api.virtual` names a port of `api`. Ignoring the first label would send that call to another port.
      const locality = parseLocality(suffix, 'peer')
      return locality && parts.length > 0 ? { form: 'virtual', service: parts.join('.'), ...locality } : unknown
    }
    case 'node': {
      const locality = parseLocality(suffix, 'datacenter')
      return locality && parts.length > 0 ? { form: 'node', node: parts.join('.'), ...locality } : unknown
    }
    case 'addr':
      return parts.length === 1 ? addressForm(parts[0]!, match) : unknown
    case 'query': {
      const locality = parseLocality(suffix, 'datacenter')
      if (!locality || locality.peer !== '' || parts.length === 0) return unknown
      return { form: 'query', query: queryName(parts), ...withoutPeer(locality) }
    }
    default:
      return unknown
  }
}

/** A query's name may contain dots. The RFC 2782 form `_NAME._PROTOCOL` is accepted with any protocol. */
function queryName(parts: string[]): string {
  const rfc2782 = parts.length > 1 && parts[0]!.startsWith('_') && parts.at(-1)!.startsWith('_')
  return rfc2782 ? parts.slice(0, -1).join('.').slice(1) : parts.join('.')
}

function serviceForm(parts: string[], suffix: string[]): Form {
  const { group, others } = splitGroup(suffix)
  const locality = parseLocality(others, 'datacenter')
  if (!locality || parts.length === 0) return unknown
  if (group === undefined) return { form: 'service', ...serviceAndTag(parts), ...locality }
  return locality.peer === '' ? { form: 'query', query: { group, ...serviceAndTag(parts) }, ...withoutPeer(locality) } : unknown
}

/** Takes the pair `GROUP.sg` out of the labels right of the keyword. Only `service` names may have that pair. */
function splitGroup(suffix: string[]): { group?: string; others: string[] } {
  const at = suffix.length % 2 === 0 ? suffix.findIndex((label, i) => i % 2 === 1 && label === 'sg') : -1
  return at === -1 ? { others: suffix } : { group: suffix[at - 1]!, others: suffix.toSpliced(at - 1, 2) }
}

/** `[TAG.]NAME`, where a tag may contain dots, or the RFC 2782 form `_NAME._tcp`; any protocol but `tcp` is a tag. */
function serviceAndTag(parts: string[]): { service: string; tag: string } {
  const [first, second] = parts as [string, string | undefined]
  if (parts.length === 2 && first.startsWith('_') && second!.startsWith('_')) {
    const tag = second!.slice(1)
    return { service: first.slice(1), tag: tag === 'tcp' ? '' : tag }
  }
  return { service: parts.at(-1)!, tag: parts.slice(0, -1).join('.') }
}

/**
 * Parses the labels right of the keyword: pairs such as `dc1.dc`, each kind once and in any order, or one label, whose meaning `single`
 * gives.
 */
function parseLocality(suffix: string[], single: 'datacenter' | 'peer'): Locality | undefined {
  const locality: Locality = { datacenter: '', peer: '' }
  if (suffix.length === 1) return { ...locality, [single]: suffix[0]! }
  for (let i = 0; i < suffix.length; i += 2) {
    const name = suffix[i]!
    const kind = suffix[i + 1]
    for (let before = 1; before < i; before += 2) if (suffix[before] === kind) return undefined
    if (kind === 'dc') locality.datacenter = name
    else if (kind === 'peer') locality.peer = name
    else if (kind === 'ap' && partitionNameProblem(name) === undefined) locality.partition = name
    else if (kind !== 'ns' || name !== 'default') return undefined
  }
  return locality.datacenter !== '' && locality.peer !== '' ? undefined : locality
}

function withoutPeer({ datacenter, partition }: Locality): Omit<Locality, 'peer'> {
  return partition === undefined ? { datacenter } : { datacenter, partition }
}

/**
 * Returns the labels that locate a node or service in an answer's name. `own` is the agent's partition. The labels include the partition
 * unless both it and `own` are the default one, so that other agents can resolve the name, too.
 */
export function placeLabels({ datacenter, peer, partition }: Locality, own: string): string {
  const named = partition ?? own
  if (named === defaultPartition && own === defaultPartition) return peer === '' ? datacenter : `${peer}.peer`
  return peer === '' ? `${named}.ap.${datacenter}.dc` : `${peer}.peer.${named}.ap`
}

/** 8 hex digits are an IPv4 address, 32 an IPv6 address. Labels to the right of `addr` are ignored. */
function addressForm(hex: string, match: ZoneMatch): Form {
  // Like Consul, halve the length first: 9 digits are a malformed IPv4 address (NXDOMAIN), 7 digits get an empty answer.
  const bytes = Math.floor(hex.length / 2)
  if (bytes !== 4 && bytes !== 16) return { form: 'nothing' }
  if (hex.length % 2 === 1 || !/^[0-9a-f]+$/.test(hex)) return unknown
  return { form: 'address', address: addressText(Buffer.from(hex, 'hex')), name: `${match.rest.join('.')}.${match.domain}` }
}

/** The address in a name under in-addr.arpa or ip6.arpa, in canonical form. */
export function reverseAddress(labels: readonly string[]): string | undefined {
  const [family, arpa] = labels.slice(-2).map(label => label.toLowerCase())
  const parts = labels.slice(0, -2).toReversed()
  if (arpa !== 'arpa') return undefined
  if (family === 'in-addr' && parts.length === 4 && parts.every(part => /^\d{1,3}$/.test(part))) {
    const text = parts.map(Number).join('.')
    return isIP(text) === 4 ? text : undefined
  }
  if (family === 'ip6' && parts.length === 32 && parts.every(part => /^[0-9a-fA-F]$/.test(part))) {
    return addressText(Buffer.from(parts.join(''), 'hex'))
  }
  return undefined
}

/** True for names under `arpa`. They are looked up in the catalog before recursors are asked. */
export function isReverse(labels: readonly string[]): boolean {
  return labels.at(-1)?.toLowerCase() === 'arpa'
}
