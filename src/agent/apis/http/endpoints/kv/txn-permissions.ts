/**
 * Permissions for transactions. Each write needs the same as outside of a transaction. Results that the caller may not read are left out. A
 * `get` of a single key or node without permission is not executed, because its outcome would tell whether it exists.
 */
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import type { NodeService } from '../../../../../mesh/catalog/service.ts'
import type { Operation, Outcome } from '../../../../state/kv/transactions.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import type { Caller } from '../../../../identity/acl/caller.ts'
import { catalogServicePermissions, checkPermissions, deregisterPermissions, writeNode } from '../catalog/registration-permissions.ts'

/** Reads whose results are filtered by permissions. */
const filteredVerbs = new Set(['get', 'get-or-empty', 'get-tree'])
/** Reads that reveal something about one key, and so need permission for it. */
const comparingVerbs = new Set(['check-index', 'check-session'])

/** The permissions for one operation. `earlier` holds the preceding operations, because one of them may register the service of a check. */
export function writePermissions(operation: Operation, earlier: readonly Operation[], tables: Tables): Permission[] {
  if (filteredVerbs.has(operation.verb)) return []
  switch (operation.kind) {
    case 'kv': {
      const { verb, key } = operation
      if (verb === 'delete-tree') return [{ resource: 'key', access: 'write', name: key, of: 'all' }]
      return [{ resource: 'key', access: comparingVerbs.has(verb) ? 'read' : 'write', name: key }]
    }
    case 'node':
      return [writeNode(operation.node.node ?? '')]
    case 'service': {
      const { verb, node, service } = operation
      const serviceId = service.id || service.service
      return verb.startsWith('delete')
        ? deregisterPermissions({ node, serviceId }, tables)
        : catalogServicePermissions(node, service, tables)
    }
    case 'check': {
      const { verb, check } = operation
      const { node = '' } = check
      const checkId = check.checkId || check.name
      if (verb.startsWith('delete')) return deregisterPermissions({ node, checkId }, tables)
      const services = [undefined, ...registeredEarlier(earlier, node, check.serviceId)]
      return services.flatMap(service => checkPermissions(node, check, tables, service))
    }
  }
}

function registeredEarlier(earlier: readonly Operation[], node: string, serviceId = ''): Partial<NodeService>[] {
  return earlier.flatMap(each =>
    each.kind === 'service' && isSameName(each.node, node) && (each.service.id || each.service.service) === serviceId ? [each.service] : [],
  )
}

/** False for a read of a single record that the caller may not read. */
export function mayRun(caller: Caller, operation: Operation): boolean {
  if (!filteredVerbs.has(operation.verb) || operation.verb === 'get-tree') return true
  switch (operation.kind) {
    case 'kv':
      return caller.may('key', 'read', operation.key)
    case 'node':
      return caller.may('node', 'read', operation.node.node ?? '')
    case 'service':
      return caller.may('node', 'read', operation.node)
    case 'check':
      return caller.may('node', 'read', operation.check.node ?? '')
  }
}

export function maySee(caller: Caller, outcome: Outcome): boolean {
  switch (outcome.kind) {
    case 'kv':
      return caller.may('key', 'read', outcome.record.key)
    case 'node':
      return caller.may('node', 'read', outcome.node.node)
    case 'service':
      return caller.may('service', 'read', outcome.service.service)
    case 'check': {
      const { node, serviceName } = outcome.check
      return serviceName === '' ? caller.may('node', 'read', node) : caller.may('service', 'read', serviceName)
    }
  }
}
