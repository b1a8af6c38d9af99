/** Edits the items of an imported-services entry, and describes the edits. The commands and the agent's port operations both use these functions. */
import { lineDiff } from '../../lib/text/line-diff.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ImportedService } from '../config/imported-services.ts'
import { pagesText } from '../match/allowed-origin.ts'
import { hostKey } from '../names/imported-hosts.ts'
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

/** Undefined items stand for a missing entry. */
export function importDiff(
  peer: string,
  before: readonly ImportedService[] | undefined,
  after: readonly ImportedService[] | undefined,
): string[] {
  return lineDiff(linesOf(before, peer), linesOf(after, peer))
}

function linesOf(items: readonly ImportedService[] | undefined, peer: string): string[] {
  if (items === undefined) return []
  const lines = items.flatMap(({ name, callers, hosts = [], allowedOrigins = [] }) => [
    ...callers.map(caller => `${caller} may call ${name}@${peer}`),
    ...hosts.map(host => `${host} leads to ${name}@${peer}`),
    ...allowedOrigins.map(origin => `${pagesText([origin])} may call ${name}@${peer}`),
  ])
  return ['only listed calls are allowed', ...lines].map(line => `imported-services/${peer}: ${line}`)
}
