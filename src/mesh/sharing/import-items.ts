/** Edits the items of an imported-services entry, and describes the edits. The commands and the agent's port operations both use these functions. */
import { lineDiff } from '../../lib/text/line-diff.ts'
import type { ImportedService } from '../config/imported-services.ts'
import { hostKey } from '../names/imported-hosts.ts'
import { isSameName } from '../names/service-name.ts'

export interface ImportParts {
  callers?: readonly string[] | undefined
  hosts?: readonly string[] | undefined
}

export function withImport(items: readonly ImportedService[], name: string, { callers = [], hosts = [] }: ImportParts): ImportedService[] {
  const before = items.find(each => isSameName(each.name, name))
  const item = {
    name: before?.name ?? name,
    callers: [...new Set([...(before?.callers ?? []), ...callers])],
    hosts: [...new Set([...(before?.hosts ?? []), ...hosts.map(hostKey)])],
  }
  return before ? items.map(each => (each === before ? item : each)) : [...items, item]
}

/**
 * Removes the named callers and hosts from an item, or all callers if nothing is named. A host stays unless it is named, because the app
 * would otherwise send its next call to whatever address DNS returns for that host.
 */
export function withoutParts(item: ImportedService, parts: ImportParts): ImportedService[] {
  const callers = item.callers.filter(each => (parts.callers ? !parts.callers.includes(each) : parts.hosts))
  const hosts = (item.hosts ?? []).filter(each => !parts.hosts?.map(hostKey).includes(each))
  return callers.length + hosts.length === 0 ? [] : [{ ...item, callers, hosts }]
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
  const lines = items.flatMap(({ name, callers, hosts = [] }) => [
    ...callers.map(caller => `${caller} may call ${name}@${peer}`),
    ...hosts.map(host => `${host} leads to ${name}@${peer}`),
  ])
  return ['only listed calls are allowed', ...lines].map(line => `imported-services/${peer}: ${line}`)
}
