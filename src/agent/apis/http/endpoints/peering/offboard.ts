/** POST /v1/isthmus/offboard: removes everything that this partition has for a peer, so that a later peering of that name starts with nothing. */
import { MeshError } from '../../../../../lib/errors.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { hasEnded } from '../../../../../mesh/peering/peering.ts'
import { statementLine } from '../../../../../mesh/sharing/differences.ts'
import { offboardPath, OffboardRequest, type Removal } from '../../../../../wire/sharing/access-report.ts'
import { closedPortDiff, unimportServices } from '../../../../mesh/sharing/unimport.ts'
import { unshareServices } from '../../../../mesh/sharing/unshare.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { permitOf, sharingParts } from '../../../../operations/access/sharing-source.ts'
import { askedNode } from '../../asked-agent.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody, uintParam } from '../../request.ts'
import { type Call, route } from '../../route.ts'
import type { SamenessGroup } from '../../../../../mesh/config/sameness-group.ts'

async function offboard(call: Call) {
  const request = decodeBody(call.body, OffboardRequest, { prefix: 'Request decode failed' })
  const peer = request.peer.toLowerCase()
  const { agent, unfiltered: tables } = call
  const peering = tables.peering(peer).value
  const mesh = tables.configEntry('mesh', 'mesh').value
  const peerLimits = mesh?.peerLimits?.filter(each => each.peer !== peer)
  const hasLimits = peerLimits?.length !== mesh?.peerLimits?.length
  const unshare = (isDryRun: boolean) =>
    unshareServices({ services: [], callers: [{ name: '', peer }], removesPeer: true, isDryRun }, sharingParts(call), permitOf(call))
  // The imports from all peers would apply to the next peering of that name, so the peer gets an exception. A guest needs none.
  const withdrawal = { peer, services: [], list: peering?.guest ? ('services' as const) : undefined }
  const unimport = (isDryRun: boolean) => unimportServices({ withdrawals: [withdrawal], isDryRun }, sharingParts(call))
  const groups = tables.configEntries('sameness-group').value.filter(each => each.members.some(member => member.peer === peer))
  const withoutPeer = (group: SamenessGroup) => ({ ...group, members: group.members.filter(each => each.peer !== peer) })
  for (const group of groups) agent.configEntries.beforeChange?.(group, withoutPeer(group), [])
  // The dry runs also find missing permissions, and entries that Kubernetes manages, before anything is removed.
  const [shares, imports] = [await unshare(true), await unimport(true)]
  const Removed = [
    ...(peering && peering.state !== 'DELETING'
      ? [
          peering.guest
            ? `guest ${peer}, with its callers`
            : `peering ${peer}${hasEnded(peering) ? '' : ', with its secrets and imported services'}`,
        ]
      : []),
    ...groups.map(each => `sameness-group/${each.name}: the member ${peer}`),
    ...shares.differences.map(statementLine),
    ...(imports.entries.some(each => each.name === peer) ? [`imported-services/${peer}: its callers`] : []),
    ...closedPortDiff(imports.closed, askedNode(call)).map(statementLine),
    ...(hasLimits ? [`mesh/mesh: the limits of ${peer}`] : []),
  ]
  if (Removed.length === 0)
    throw new MeshError('not-found', `there is no peering, export or intention for ${peer}; "isthmus peering list" shows the names`)
  if (imports.entries.some(each => each.name !== peer)) Removed.push(`imported-services/*: the imports from all peers, for ${peer}`)
  const notes = [...shares.notes, ...imports.notes]
  const Warnings = notes.length > 0 ? notes : undefined
  if (request.dryRun) return json({ Removed, Warnings } satisfies Removal)
  // Delete the peering first, because that alone revokes all access.
  if (peering) await agent.peerings.delete(peer, uintParam(call.query, 'cas'))
  // The shares go before the groups, so that the calls that a group has allowed are revoked too.
  await unshare(false)
  for (const group of groups)
    if (!(await agent.configEntries.write(withoutPeer(group), group.modifyIndex)))
      throw new MeshError('conflict', `the sameness group ${group.name} was changed at the same time; repeat the command`)
  const { closed } = await unimport(false)
  await agent.drains.end({ peer })
  await agent.peerings.freeName(peer)
  if (mesh && hasLimits && !(await agent.configEntries.write({ ...mesh, peerLimits }, mesh.modifyIndex, { isComplete: true })))
    throw new MeshError('conflict', 'the mesh entry was changed at the same time; repeat the command')
  return json({
    Removed,
    Warnings,
    Access: await reportAccess(call, closed.length > 0 ? { services: [hostService], hasClosed: true } : {}),
  } satisfies Removal)
}

export const offboardRoute = route('POST', offboardPath, {
  scope: 'partition',
  atLeader: true,
  needs: permissions(() => [
    { resource: 'peering', access: 'write' },
    { resource: 'mesh', access: 'write' },
  ]),
  takes: ['cas'],
  body: OffboardRequest,
  what: 'deletes a peering with its shares, imports, ports, limits and memberships; needs intentions:write',
  handler: offboard,
})
