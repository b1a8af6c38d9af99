/** Reports the access that remains after a node is removed from the cluster: its proxies may still run, and its tokens stay valid. */
import { adviceFields, advise, advised, isthmus } from '../../../lib/text/advice.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { proxyStreams, withoutStream } from '../../mesh/traffic/confirm-change.ts'
import { proxyNames } from '../../mesh/traffic/registered-proxies.ts'
import type { AccessRequest } from './request.ts'
import { agentlessNodes, certificateAccess } from './credentials.ts'
import { accessRules } from './rules.ts'
import { partsOf, viewerOf } from './sharing-source.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'

/** The services whose certificates the proxies of a node have. Call it before the node is removed. */
export async function servicesOn({ unfiltered, agent }: AccessRequest, node: string): Promise<string[]> {
  const registered = (unfiltered.nodeServices(node).value?.services ?? []).filter(each => each.kind).map(each => proxyNames(node, each))
  const left = (await agent.traffic.left()).filter(each => isSameName(each.node, node))
  return [
    ...registered.map(each => (each.kind === 'mesh-gateway' ? each.kind : each.service)),
    ...[...unfiltered.holders.values()].flatMap(each => (each.process !== undefined && isSameName(each.node, node) ? each.service : [])),
    ...left.flatMap(each => [...each.services, ...(each.meshGateways?.length ? ['mesh-gateway'] : [])]),
  ]
}

/** Call this before `force-leave`, and call the returned function afterwards to get the access that remains. */
export async function accessAfterLeave(call: AccessRequest, nameOrId: string): Promise<() => Promise<OpenAccess[]>> {
  const { agent, unfiltered } = call
  const member = () => agent.roster.list().find(each => isSameName(each.name, nameOrId) || each.id === nameOrId.toLowerCase())
  const node = member()?.name ?? nameOrId
  const by = viewerOf(call)
  const services = (await servicesOn(call, node)).filter(each => by.allows('service', 'read', each))
  const agentless = await agentlessNodes(call)
  const accessors = agentless.flatMap(each => (isSameName(each.node, node) && each.accessorId) || [])
  const isShared = agentless.some(each => each.accessorId === accessors[0] && !isSameName(each.node, node))
  return async () => {
    if (member()?.state === 'alive')
      return member()!.isServer
        ? []
        : [
            {
              Text: `the node ${node} is connected, so it has not left.`,
              ...advise('To remove it with its tokens', ['isthmus', 'evict', node]),
            },
          ]
    if (services.length === 0) return []
    const tokens =
      accessors.length > 0
        ? advise(isShared ? 'Other nodes use the same token. To evict them, too' : 'To end it', ['isthmus', 'evict', accessors[0]!])
        : adviceFields(advised`If the host is not trusted, find them with ${isthmus`acl token list`}, and evict each accessor.`)
    return [
      { Text: `the proxies on ${node} follow their last rules if they still run, and its tokens stay valid.`, ...tokens },
      ...(await certificateAccess(call, node, services, accessRules(unfiltered, agent, by))),
    ]
  }
}

/** Forgets the proxies of a node that are not connected, on the operator's word that they are gone. Returns false if there are none. */
export async function dismissHolders(call: AccessRequest, node: string): Promise<boolean> {
  const holders = [...call.unfiltered.holders.values()].filter(each => isSameName(each.node, node))
  if (holders.length === 0) return false
  const services = holders.map(each => each.service)
  const { streams } = await proxyStreams(partsOf(call), { revision: 0, services, meshGateways: true, ofImports: true })
  const gone = new Set(withoutStream(holders, streams))
  return call.agent.holders.forget(each => gone.has(each))
}
