/**
 * Registers the node of a proxy that has no agent on its host (agentless/proxy-nodes.ts). `service:write` for its services is enough if the name of the
 * node begins with one of them, as in `api--host1`; any other name needs `node:write`.
 */
import { hash } from 'node:crypto'
import { MeshError } from '../../../../../lib/errors.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { checkNodeService } from '../../../../../mesh/catalog/registration.ts'
import { nameKey } from '../../../../../mesh/names/service-name.ts'
import { clockHeader, ownNodePrefix } from '../../../../../wire/proxies/internal-api.ts'
import { ProxyNodeReport, checkCausesHeader, withCauses } from '../../../../../wire/proxies/proxy-node-report.ts'
import { checkedNode, checkedService } from '../../../../state/catalog/catalog.ts'
import { isProxyNode } from '../../../../state/catalog/liveness-check.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { handlerDemands } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { admitted } from '../catalog/registration-quota.ts'
import { servicePermissions, writeNode, writeService } from '../catalog/registration-permissions.ts'

async function report(call: Call) {
  const node = call.params['node'] ?? ''
  const digest = `${hash('sha256', call.body, 'base64url')} ${call.caller.accessorId}`
  const needed = call.agent.proxyNodes.repeated(node, digest)
  if (needed === undefined) await firstReport(call, digest)
  else {
    call.caller.demandAll(needed)
    call.agent.proxyNodes.heard(node)
  }
  if (call.unfiltered.node(node).value) call.agent.traffic.clocks.note(node, Number(call.header(clockHeader)))
  return json({})
}

async function firstReport(call: Call, digest: string): Promise<void> {
  const { id, address, locality, meta, services, checks } = decodeBody(call.body, ProxyNodeReport, { prefix: 'Request decode failed' })
  const name = call.params['node'] ?? ''
  const { proxyNodes, config } = call.agent
  const permissions = permissionsFor(name, services, call.unfiltered)
  call.caller.demandAll(permissions)
  const node = checkedNode({ id, node: name, address, locality, meta }, config.datacenter)
  if (id === '') throw new MeshError('invalid', 'the report of a proxy has no process id')
  if (services.length === 0) return proxyNodes.leave(node)
  if (address === '') throw new MeshError('invalid', `node ${JSON.stringify(name)} has no address`)
  for (const each of services) {
    const problem = checkNodeService(checkedService(each))
    if (problem !== undefined) throw new MeshError('invalid', `Failed Validation: ${problem}`)
  }
  const foreign = checks.find(({ serviceId }) => !services.some(each => each.id === serviceId))
  if (foreign) throw new MeshError('invalid', `check ${JSON.stringify(foreign.checkId)} belongs to no service of the report`)
  await proxyNodes.report(
    {
      node,
      services: services.map(each => admitted(call, name, each, address)),
      checks: withCauses(checks, call.header(checkCausesHeader)),
      accessorId: call.caller.accessorId,
    },
    { digest, permissions },
  )
}

function permissionsFor(node: string, services: ProxyNodeReport['services'], tables: Tables): Permission[] {
  const known = tables.nodeServices(node).value
  const registered = known && isProxyNode(known.node) ? known.services : []
  const isNamedAfter = [...services, ...registered].some(each => nameKey(node).startsWith(nameKey(ownNodePrefix(each.service))))
  return [
    ...services.flatMap(each => servicePermissions(node, each, tables)),
    ...registered.map(each => writeService(each.service)),
    ...(isNamedAfter || (known && isProxyNode(known.node)) ? [] : [writeNode(node)]),
  ]
}

export const proxyNodeRoutes: Route[] = [
  route('PUT', '/v1/internal/isthmus/proxy-node/:node', {
    scope: 'partition',
    mayLag: true,
    needs: handlerDemands('service:write for the services on the node; node:write if its name does not begin with one of them'),
    body: ProxyNodeReport,
    what: 'registers the node of a proxy without an agent, with everything on it; without services: removes it',
    handler: report,
    directOnly: 'Permission denied: a proxy must connect to the server directly, not through another proxy',
  }),
]
