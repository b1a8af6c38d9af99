/**
 * The `imported-services` entry: which local services may call the services of one peer, and under which host names. This file has the
 * schema and the checks; mesh/authorization/imports.ts applies the entries. Only the importer names hosts, so a pattern must not let a peer
 * capture a domain by naming a service after it.
 */
import * as z from 'zod'
import { servicePlaceholder, splitHost, storedHost } from '../names/imported-hosts.ts'
import { peerNamePattern } from '../names/service-name.ts'
import { nameKey } from '../names/service-name.ts'
import { indexes } from './entry-members.ts'

export const ImportedService = z.object({
  /** Name of the peer's service. It may end in `*`. */
  name: z.string().default(''),
  /** Local services or edge gateways that may call the service; `*` means all of them. */
  callers: z.array(z.string()).default([]),
  hosts: z.array(z.string()).optional(),
  /** Origins of the web pages that may call the service through a host's ports and names; `*` admits all. */
  allowedOrigins: z.array(z.string()).optional(),
})
export type ImportedService = z.infer<typeof ImportedService>

/** Calls to one peer that the entry `*` does not allow, whatever else it lists. The peer's own entry may still allow them. */
export const ImportException = z.object({ peer: z.string().default(''), ...ImportedService.pick({ name: true, callers: true }).shape })
export type ImportException = z.infer<typeof ImportException>

export const ImportedServices = z.object({
  kind: z.literal('imported-services'),
  /** Name of the peer, or `*` for all peers without an entry of their own. */
  name: z.string().default(''),
  services: z.array(ImportedService).default([]),
  /** Only in the entry `*`: imports that also apply to the peers with an entry of their own. */
  allPeers: z.array(ImportedService.omit({ hosts: true })).optional(),
  /** Only in the entry `*`. A write that omits them keeps them (mesh/validation/restrictions.ts). */
  exceptions: z.array(ImportException).optional(),
  ...indexes,
})
export type ImportedServices = z.infer<typeof ImportedServices>

export function emptyImports(peer: string): ImportedServices {
  return ImportedServices.parse({ kind: 'imported-services', name: peer })
}

const hostPattern = /^(?=.{1,253}$)[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?(?:\.[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?)*$/
/** URL parsers read a host whose last label is a number as an IPv4 address. */
const addressPattern = /:.*:|(?:^|\.)(?:\d+|0x[\da-f]*)$/
/** Matches a top-level domain, or a common public suffix under a country code, such as co.uk. */
const registryPattern = /^(?:[^.]+|(?:ac|co|com|edu|go|gov|ne|net|or|org)\.[a-z]{2})$/

export function normaliseImports({ allPeers, exceptions, ...entry }: ImportedServices): ImportedServices {
  return {
    ...entry,
    services: entry.services.map(normaliseItem),
    ...(allPeers?.length && { allPeers: allPeers.map(normaliseItem) }),
    ...(exceptions && {
      exceptions: exceptions.map(each => ({ peer: nameKey(each.peer), name: each.name, callers: [...new Set(each.callers)] })),
    }),
  }
}

function normaliseItem({ name, callers, hosts, allowedOrigins }: ImportedService): ImportedService {
  return {
    name,
    callers: [...new Set(callers)],
    ...(hosts?.length && { hosts: hosts.map(storedHost) }),
    ...(allowedOrigins?.length && { allowedOrigins: [...new Set(allowedOrigins)] }),
  }
}

/** Validates a normalized entry in isolation. mesh/validation/host-conflicts.ts looks for conflicts between hosts. */
export function checkImportedServices({ name: peer, services, allPeers = [], exceptions = [] }: ImportedServices): string | undefined {
  if (peer !== '*' && !peerNamePattern.test(peer)) return 'Name must be the name of a peer, or "*" for all peers without an entry'
  if (peer !== '*' && allPeers.length + exceptions.length > 0) return 'AllPeers and Exceptions belong in the entry whose Name is "*"'
  return itemsProblem('Services', services, peer) ?? itemsProblem('AllPeers', allPeers, peer) ?? exceptionsProblem(exceptions)
}

/** Validates what a command or a Kubernetes resource imports of one service. */
export function importProblem(peer: string, item: ImportedService): string | undefined {
  return checkImportedServices(emptyImports(peer)) ?? serviceProblem(normaliseItem(item), peer)
}

function itemsProblem(field: string, items: readonly ImportedService[], peer: string): string | undefined {
  const seen = new Set<string>()
  for (const [i, service] of items.entries()) {
    const problem = seen.has(nameKey(service.name))
      ? `Name: ${service.name} is listed twice; merge the two items`
      : serviceProblem(service, peer)
    if (problem !== undefined) return `${field}[${i}].${problem}`
    seen.add(nameKey(service.name))
  }
  return undefined
}

function exceptionsProblem(exceptions: readonly ImportException[]): string | undefined {
  for (const [i, exception] of exceptions.entries()) {
    if (!peerNamePattern.test(exception.peer)) return `Exceptions[${i}].Peer must be the name of one peer`
    if (exception.callers.length === 0) return `Exceptions[${i}].Callers is required; write "*" for all`
    const problem = serviceProblem(exception, exception.peer)
    if (problem !== undefined) return `Exceptions[${i}].${problem}`
  }
  return undefined
}

function serviceProblem({ name, callers, hosts = [] }: ImportedService, peer: string): string | undefined {
  if (name === '') return 'Name is required'
  if (name.slice(0, -1).includes('*')) return `Name: "*" is allowed only at the end, as in "kafka*"; got ${JSON.stringify(name)}`
  if (name.includes('@')) return `Name: remove the peer from ${JSON.stringify(name)}; the Name of the entry is the peer`
  const caller = callers.find(each => each !== '*' && !/^[^*@,\s]+$/.test(each))
  if (caller !== undefined) return `Callers: ${JSON.stringify(caller)} must be the name of one local service, or "*" for all`
  if (peer === '*' && hosts.length > 0) return 'Hosts: a host leads to one peer; move it to the entry of that peer'
  for (const host of hosts) {
    const problem = hostProblem(host, name)
    if (problem !== undefined) return `Hosts: ${JSON.stringify(host)} ${problem}`
  }
  return undefined
}

function hostProblem(text: string, service: string): string | undefined {
  const { host, port } = splitHost(text)
  const isPattern = host.startsWith(servicePlaceholder)
  if (port !== undefined && (port < 1 || port > 65_535)) return 'needs a port between 1 and 65535'
  if (port !== undefined && (isPattern || service.endsWith('*')))
    return 'cannot have a port together with a pattern; name one host and one service'
  const domain = isPattern ? host.slice(servicePlaceholder.length) : host
  if (/[{}*]/.test(domain)) return 'is not a valid pattern: {service} must be the whole first label, as in {service}.west.example'
  if (!domain.includes('/') && addressPattern.test(domain)) return 'is an IP address; give a host name'
  if (!hostPattern.test(domain)) return 'is not a host name; write HOST or HOST:PORT, without a scheme, a path or a range of ports'
  if (/(?:^|\.)(?:consul|localhost)$/.test(domain)) return 'is in a reserved domain (consul, localhost); choose another domain'
  if (!isPattern) return service.endsWith('*') ? `cannot name all of ${service}; use a pattern such as {service}.${host}` : undefined
  if (registryPattern.test(domain))
    return `would let the peer capture any domain under ${domain} by naming a service after it; add the peer's domain, as in {service}.example.${domain}`
  const label = nameKey(service).replace(/\*$/, 'x')
  return label.includes('.') || !hostPattern.test(label) ? `needs a service name that is one DNS label, which ${service} is not` : undefined
}
