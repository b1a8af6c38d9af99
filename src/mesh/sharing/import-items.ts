/** Edits the items of an imported-services entry, and describes the edits. */
import { MeshError } from '../../lib/errors.ts'
import { portLine, portTarget } from '../catalog/managed-service.ts'
import type { Upstream } from '../catalog/service.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ImportedService, ImportedServices, ImportException } from '../config/imported-services.ts'
import { pagesText } from '../match/allowed-origin.ts'
import { coversService, splitHost, storedHost } from '../names/imported-hosts.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { type Difference, type Statement, differences } from './differences.ts'

/** The services of one peer that a request names. */
export interface ImportTarget {
  peer: string
  services: readonly string[]
}

export type ImportListName = 'services' | 'allPeers'

/** Returns the entry of a peer, or of `*`. */
export type StoredImports = (name: string) => ImportedServices | undefined

export interface ImportParts {
  callers?: readonly string[] | undefined
  hosts?: readonly string[] | undefined
}

/** Groups names of the form `SERVICE@PEER` by peer. */
export function readImportTargets(names: readonly string[]): ImportTarget[] {
  const byPeer = new Map<string, string[]>()
  for (const text of names) {
    const [, service, peer] = /^([^@]+)@([^@]+)$/.exec(text) ?? []
    if (!service || !peer)
      throw new MeshError('bad-request', `${JSON.stringify(text)} is not a service of a peer; write SERVICE@PEER, such as api@west`)
    byPeer.set(nameKey(peer), [...(byPeer.get(nameKey(peer)) ?? []), service])
  }
  return Array.from(byPeer, ([peer, services]) => ({ peer, services }))
}

export function importsByName(entries: readonly ImportedServices[]): StoredImports {
  return name => entries.find(each => each.name === name)
}

/** Replaces or adds the edited entries. */
export function withEntries(entries: readonly ImportedServices[], edited: readonly ImportedServices[]): readonly ImportedServices[] {
  return [...entries.filter(entry => !edited.some(each => each.name === entry.name)), ...edited]
}

/** True if `hosts` give a port to `former`, a host without one. They then replace it, in one write, so that it never resolves publicly. */
export function isReplacedHost(former: string, hosts: readonly string[]): boolean {
  return hosts.map(storedHost).some(each => each !== former && splitHost(each).host === former)
}

export function withImport(items: readonly ImportedService[], name: string, { callers = [], hosts = [] }: ImportParts): ImportedService[] {
  const before = items.find(each => isSameName(each.name, name))
  const item = {
    ...before,
    name: before?.name ?? name,
    callers: [...new Set([...(before?.callers ?? []), ...callers])],
    hosts: [...new Set([...(before?.hosts ?? []).filter(each => !isReplacedHost(each, hosts)), ...hosts.map(storedHost)])],
  }
  return before ? items.map(each => (each === before ? item : each)) : [...items, item]
}

/** Adds origins to an item. An empty list removes all, and the item too if nothing else is left in it. */
export function withOrigins(items: readonly ImportedService[], name: string, origins: readonly string[]): ImportedService[] {
  return withImport(items, name, {}).flatMap(item => {
    if (!isSameName(item.name, name)) return item
    const allowedOrigins = origins.length === 0 ? [] : [...new Set([...(item.allowedOrigins ?? []), ...origins])]
    return unlessEmpty({ ...item, allowedOrigins })
  })
}

/**
 * Removes the named callers and hosts from an item, or all callers if nothing is named. A host stays unless it is named, because the app
 * would otherwise send its next call to whatever address DNS returns for that host. The origins end with the import for the caller `host`,
 * so that a later import does not admit them again.
 */
export function withoutParts(item: ImportedService, parts: ImportParts): ImportedService[] {
  const isRemoved = (caller: string) => parts.callers?.includes(caller) ?? !parts.hosts
  const callers = item.callers.filter(each => !isRemoved(each))
  const hosts = (item.hosts ?? []).filter(each => !parts.hosts?.map(storedHost).includes(each))
  const endsForHost = isRemoved(hostService) || (isRemoved('*') && !callers.includes(hostService))
  return unlessEmpty({ ...item, callers, hosts, allowedOrigins: endsForHost ? [] : item.allowedOrigins })
}

function unlessEmpty(item: ImportedService): ImportedService[] {
  return [item.callers, item.hosts, item.allowedOrigins].some(each => each?.length) ? [item] : []
}

/**
 * Returns the imports from all peers that cover these services, under the names that were asked for. Empty `services` means all of them.
 * `common` is the entry `*`.
 */
export function coveringImports(common: ImportedServices | undefined, services: readonly string[]): ImportedService[] {
  const items = common?.allPeers?.filter(each => each.callers.length > 0) ?? []
  if (services.length === 0) return items
  return services.flatMap(name => items.flatMap(each => (coversService(each.name, name) ? { name, callers: each.callers } : [])))
}

/**
 * Closes the imports from all peers for one peer: for these services, or all if there are none, and for these callers, or all. An exception
 * is added only where such an import covers the call, so the entry stays the same in a cluster that has none.
 */
export function withExceptions(
  common: ImportedServices,
  { peer, services, callers }: { peer: string; services: readonly string[]; callers?: readonly string[] | undefined },
): ImportedServices {
  const present = common.exceptions ?? []
  const former = present.filter(each => each.peer === peer)
  const isListed = (item: ImportedService, caller: string) => item.callers.includes(caller) || item.callers.includes('*')
  let own: ImportedService[] = former
  for (const item of coveringImports(common, services)) {
    const listed = callers?.filter(each => isListed(item, each)) ?? ['*']
    const open = listed.filter(caller => !own.some(each => coversService(each.name, item.name) && isListed(each, caller)))
    if (open.length > 0) own = withImport(own, item.name, { callers: open })
  }
  if (own === former) return common
  const added = own.map(({ name, callers: closed }): ImportException => ({ peer, name, callers: closed }))
  return { ...common, exceptions: [...present.filter(each => each.peer !== peer), ...added] }
}

/** `before` is undefined for a new entry. */
export function importDiff(before: ImportedServices | undefined, after: ImportedServices): Difference[] {
  return differences(before ? statementsOf(before) : [], statementsOf(after))
}

type Facts = Omit<Statement, 'Kind' | 'Name'>

function statementsOf({ kind, name: peer, services, allPeers = [], exceptions = [] }: ImportedServices): Statement[] {
  const facts: Facts[] = [
    { Text: 'only listed calls are allowed' },
    ...services.flatMap(item => factsOfItem(item, peer, `${item.name}@${peer}`)),
    ...allPeers.flatMap(item => factsOfItem(item, peer, `${item.name} of all peers`)),
    ...exceptions.flatMap(each =>
      each.callers.map(Caller => ({ Service: each.name, Peer: each.peer, Caller, IsDenial: true, Text: exceptionText(each, Caller) })),
    ),
  ]
  return facts.map(each => ({ Kind: kind, Name: peer, ...each }))
}

function factsOfItem({ name: Service, callers, hosts = [], allowedOrigins = [] }: ImportedService, Peer: string, target: string): Facts[] {
  return [
    ...callers.map(Caller => ({ Service, Peer, Caller, Text: `${Caller} may call ${target}` })),
    ...hosts.map(Host => ({ Service, Peer, Host, Text: `${Host} leads to ${target}` })),
    ...allowedOrigins.map(Origin => ({ Service, Peer, Origin, Text: `${pagesText([Origin])} may call ${target}` })),
  ]
}

/** `otherNode` is named for a port of another host than the reader's. */
export function portStatement(port: Upstream, otherNode?: string): Statement {
  const Text = `${portLine(port)}${otherNode === undefined ? '' : `, on ${otherNode}`}`
  return { Kind: 'port', Name: portTarget(port), Service: port.destinationName, Peer: port.destinationPeer ?? '', Text }
}

export function exceptionText({ name, peer }: Pick<ImportException, 'name' | 'peer'>, caller: string): string {
  return `the exception of ${name}@${peer}${caller === '*' ? '' : ` for ${caller}`}`
}
