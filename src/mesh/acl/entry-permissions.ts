/**
 * The permissions needed to read or write a config entry. An entry of a service needs a permission for that service. If it routes requests
 * to another service, that service must be readable, too. All other entries need a `mesh` permission.
 */
import { isSameName } from '../names/service-name.ts'
import type { ConfigEntry, ConfigEntryKind } from '../config/config-entry.ts'
import type { Authorizer } from './authorizer.ts'
import { isGranted, type Permission } from './permission.ts'
import { defaultPartition, otherPartition } from '../names/partition-name.ts'

/** `proxy-defaults` and `mesh` need no permission, because every proxy reads them. */
export function readPermissions(kind: ConfigEntryKind, name: string): Permission[] {
  switch (kind) {
    case 'proxy-defaults':
    case 'mesh':
      return []
    case 'service-intentions':
      return [{ resource: 'intention', access: 'read', name }]
    case 'service-defaults':
    case 'service-resolver':
    case 'service-router':
    case 'service-splitter':
    case 'ingress-gateway':
    case 'terminating-gateway':
    case 'api-gateway':
      return [{ resource: 'service', access: 'read', name }]
    case 'exported-services':
    case 'imported-services':
    case 'sameness-group':
    case 'jwt-provider':
    case 'http-route':
    case 'tcp-route':
    case 'inline-certificate':
    case 'file-system-certificate':
      return [{ resource: 'mesh', access: 'read' }]
  }
}

/**
 * A caller that may write any service may read all JWT providers, because its sidecar checks tokens with them. A caller that may read any
 * service or intention may read all sameness groups, because they give those entries their meaning.
 */
export function mayReadEntry(authorizer: Authorizer, kind: ConfigEntryKind, name: string): boolean {
  if (kind === 'jwt-provider' && authorizer.allowsAny('service', 'write')) return true
  if (kind === 'sameness-group' && (authorizer.allowsAny('service', 'read') || authorizer.allowsAny('intention', 'read'))) return true
  return readPermissions(kind, name).every(each => isGranted(authorizer, each))
}

/** Deleting an entry needs the same permissions as writing an empty one: pass only its kind and name. */
export function writePermissions(entry: ConfigEntry | { kind: ConfigEntryKind; name: string }, partition = defaultPartition): Permission[] {
  const { kind } = entry
  const name = 'name' in entry ? entry.name : ''
  switch (kind) {
    case 'service-intentions':
      return [{ resource: 'intention', access: 'write', name }]
    case 'service-defaults':
    case 'service-resolver':
    case 'service-router':
    case 'service-splitter': {
      const related = new Set(relatedServices(entry as ConfigEntry, partition).filter(each => !isSameName(each, name)))
      return [
        { resource: 'service', access: 'write', name },
        ...[...related].map((each): Permission => ({ resource: 'service', access: 'read', name: each })),
      ]
    }
    default:
      return [{ resource: 'mesh', access: 'write' }]
  }
}

/** Returns the services of this partition that an entry sends calls to. Local ACL rules do not name a peer's services. */
function relatedServices(entry: ConfigEntry, own: string): string[] {
  const named = (targets: readonly ({ service?: string; peer?: string; partition?: string } | undefined)[]) =>
    targets.flatMap(target => (target === undefined || target.peer || otherPartition(target.partition, own) ? [] : target.service || []))
  switch (entry.kind) {
    case 'service-defaults':
      return named(entry.virtualPorts ?? [])
    case 'service-router':
      return named((entry.routes ?? []).map(each => each.destination))
    case 'service-splitter':
      return named(entry.splits ?? [])
    case 'service-resolver': {
      const sections = Object.values(entry.failover ?? {})
      return named([
        entry.redirect,
        ...sections.flatMap((section): { service?: string; peer?: string }[] => (section.targets?.length ? section.targets : [section])),
      ])
    }
    default:
      return []
  }
}
