/** Shared by the ACL endpoints: permissions, and access to the ACL data. */
import { MeshError } from '../../../../lib/errors.ts'
import { AccessControl } from '../../../acl/access-control.ts'
import type { AgentAccess } from '../../../acl/agent-access.ts'
import { permissions } from '../../needs.ts'
import { refusePeer } from '../../request.ts'
import type { Call } from '../../route.ts'
import { PartitionAccess } from '../../../acl/partition-access.ts'

/** Checked in the mode `report` too: otherwise anyone could create a management token there, and keep it once the rules are enforced. */
export const readsAcl = permissions(() => [{ resource: 'acl', access: 'read', always: true }])
export const writesAcl = permissions(() => [{ resource: 'acl', access: 'write', always: true }])

/** Fails if ACLs are disabled, or if the request names a peer. */
export function aclOf(call: Call): PartitionAccess {
  enabledAcl(call)
  return partitionAcl(call)
}

/** The same on an agent of another host, which has tokens of its own. */
export function enabledAcl(call: Call): AgentAccess {
  refusePeer(call, 'ACLs are not shared between peers')
  if (call.agent.acl.mode === 'off') throw new MeshError('unauthorized', 'ACL support disabled')
  return call.agent.acl
}

/** The tokens and policies of the partition, in every mode. */
export function partitionAcl(call: Pick<Call, 'agent'>): PartitionAccess {
  return call.agent.acl instanceof PartitionAccess ? call.agent.acl : serverAcl(call)
}

/** The same for routes of the whole cluster. Only servers have them. */
export function serverAcl({ agent: { acl } }: Pick<Call, 'agent'>): AccessControl {
  if (acl instanceof AccessControl) return acl
  throw new MeshError('unsupported', 'this agent is not a server and has no ACLs of its own; send the request to a server')
}
