/** Edits the items of an imported-services entry, and describes the edits. The commands and the agent's port operations both use these functions. */
import { lineDiff } from '../../lib/text/line-diff.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ImportedService, ImportedServices, ImportException } from '../config/imported-services.ts'
import { pagesText } from '../match/allowed-origin.ts'
import { coversService, hostKey } from '../names/imported-hosts.ts'
import { isSameName } from '../names/service-name.ts'

export interface ImportParts {
  callers?: readonly string[] | undefined
  hosts?: readonly string[] | undefined
}

export function withImport(items: readonly ImportedService[], name: string, { callers = [], hosts = [] }: ImportParts): ImportedService[] {
  const before = items.find(each => isSameName(each.name, name))
  const item = {
    ...before,
    name: before?.name ?? name,
    callers: [...new Set([...(before?.callers ?? []), ...callers])],
    hosts: [...new Set([...(before?.hosts ?? []), ...hosts.map(hostKey)])],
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
  const hosts = (item.hosts ?? []).filter(each => !parts.hosts?.map(hostKey).includes(each))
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

type Lists = Pick<ImportedServices, 'services' | 'allPeers' | 'exceptions'>

/** Undefined stands for a missing entry. */
export function importDiff(peer: string, before: Lists | undefined, after: Lists | undefined): string[] {
  return lineDiff(linesOf(before, peer), linesOf(after, peer))
}

function linesOf(entry: Lists | undefined, peer: string): string[] {
  if (entry === undefined) return []
  const { services, allPeers = [], exceptions = [] } = entry
  return [
    'only listed calls are allowed',
    ...services.flatMap(item => linesOfItem(item, `${item.name}@${peer}`)),
    ...allPeers.flatMap(item => linesOfItem(item, `${item.name} of all peers`)),
    ...exceptions.flatMap(each => each.callers.map(caller => exceptionText(each, caller))),
  ].map(line => `imported-services/${peer}: ${line}`)
}

function linesOfItem({ callers, hosts = [], allowedOrigins = [] }: ImportedService, target: string): string[] {
  return [
    ...callers.map(caller => `${caller} may call ${target}`),
    ...hosts.map(host => `${host} leads to ${target}`),
    ...allowedOrigins.map(origin => `${pagesText([origin])} may call ${target}`),
  ]
}

export function exceptionText({ name, peer }: Pick<ImportException, 'name' | 'peer'>, caller: string): string {
  return `the exception of ${name}@${peer}${caller === '*' ? '' : ` for ${caller}`}`
}
