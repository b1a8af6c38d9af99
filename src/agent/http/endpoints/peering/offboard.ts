/** POST /v1/isthmus/offboard: removes everything that this partition has for a peer, so that a later peering of that name starts with nothing. */
import { MeshError } from '../../../../lib/errors.ts'
import { writePermissions } from '../../../../mesh/acl/entry-permissions.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { withExceptions, withoutParts } from '../../../../mesh/sharing/import-items.ts'
import type { ShareEntries } from '../../../../mesh/sharing/shares.ts'
import { hasEnded } from '../../../../mesh/peering/peering.ts'
import { offboardPath, OffboardRequest, type Removal } from '../../../../wire/access-report.ts'
import { closePorts, closedPortLine } from '../../../sharing/ports.ts'
import { reportAccess } from '../../access/report.ts'
import { askedNode } from '../../asked-agent.ts'
import { permissions } from '../../needs.ts'
import { json, type Reply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'
import { diffOf } from '../../../sharing/share-diff.ts'
import { withoutPeer } from '../../../../mesh/access/unshare.ts'

async function offboard(call: Call): Promise<Reply> {
  const request = decodeBody(call.body, OffboardRequest, { prefix: 'Request decode failed' })
  const peer = request.peer.toLowerCase()
  const { agent, unfiltered: tables, caller } = call
  const compute = (entries: ShareEntries) => {
    const next = withoutPeer(entries, tables.configEntries('service-intentions').value, peer)
    caller.demandAll(next.flatMap(each => writePermissions(each)))
    return next
  }
  const peering = tables.peering(peer).value
  const mesh = tables.configEntry('mesh', 'mesh').value
  const peerLimits = mesh?.peerLimits?.filter(each => each.peer !== peer)
  const hasLimits = peerLimits?.length !== mesh?.peerLimits?.length
  // Remove the callers from the imported-services entry, but keep the entry and its hosts. Without the entry, every service could call the
  // next peering of that name, and the hosts would be resolved by DNS.
  const imports = tables.configEntry('imported-services', peer).value
  const hasCallers = imports?.services.some(each => each.callers.length > 0 || each.allowedOrigins)
  const services = imports?.services.flatMap(item => withoutParts(item, {})) ?? []
  if (imports && hasCallers) agent.configEntries.beforeChange?.(imports, { ...imports, services }, [])
  const close = (isDryRun: boolean) => closePorts({ peer, services: [], isDryRun }, tables, agent)
  // The dry run also finds missing permissions, and entries that Kubernetes manages, before anything is removed.
  const Removed = [
    ...(peering && peering.state !== 'DELETING'
      ? [
          peering.guest
            ? `guest ${peer}, with its callers`
            : `peering ${peer}${hasEnded(peering) ? '' : ', with its secrets and imported services'}`,
        ]
      : []),
    ...diffOf(await agent.configEntries.revokeShares(compute, true)).map(line => line.slice('- '.length)),
    ...(hasCallers ? [`imported-services/${peer}: its callers`] : []),
    ...(await close(true)).closed.map(each => closedPortLine(each, askedNode(call))),
    ...(hasLimits ? [`mesh/mesh: the limits of ${peer}`] : []),
  ]
  if (Removed.length === 0)
    throw new MeshError('not-found', `there is no peering, export or intention for ${peer}; "isthmus peering list" shows the names`)
  // The imports from all peers would otherwise apply to the next peering of that name.
  const except = (common: ImportedServices | undefined) =>
    common && peer !== '*' && !peering?.guest ? [withExceptions(common, { peer, services: [] })].filter(each => each !== common) : []
  if (except(tables.configEntry('imported-services', '*').value).length > 0)
    Removed.push(`imported-services/*: the imports from all peers, for ${peer}`)
  if (request.dryRun) return json({ Removed } satisfies Removal)
  // Delete the peering first, because that alone revokes all access.
  if (peering) await agent.peerings.delete(peer)
  await agent.configEntries.revokeShares(compute)
  await agent.configEntries.changeImports(stored => except(stored('*')))
  if (mesh && hasLimits && !(await agent.configEntries.write({ ...mesh, peerLimits }, mesh.modifyIndex, { isComplete: true })))
    throw new MeshError('conflict', 'the mesh entry was changed at the same time; repeat the command')
  if (imports && hasCallers) {
    if (!(await agent.configEntries.write({ ...imports, services }, imports.modifyIndex)))
      throw new MeshError('conflict', `the imports of ${peer} were changed at the same time; repeat the command`)
  }
  const { closed } = await close(false)
  return json({
    Removed,
    Access: await reportAccess(call, closed.length > 0 ? { services: [hostService], hasClosed: true } : {}),
  } satisfies Removal)
}

export const offboardRoute: Route = {
  method: 'POST',
  path: offboardPath,
  atLeader: true,
  needs: permissions(() => [
    { resource: 'peering', access: 'write' },
    { resource: 'mesh', access: 'write' },
  ]),
  body: OffboardRequest,
  what: 'deletes a peering with its exports, intentions, imports, ports and limits; needs intentions:write',
  handler: offboard,
}
