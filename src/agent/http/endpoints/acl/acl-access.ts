/** Shared by the ACL endpoints: permissions, and access to the ACL data. */
import { MeshError } from '../../../../lib/errors.ts'
import { AccessControl } from '../../../acl/access-control.ts'
import type { AgentAccess } from '../../../acl/agent-access.ts'
import { permissions } from '../../needs.ts'
import { refusePeer } from '../../request.ts'
import type { Call } from '../../route.ts'
import { PartitionAccess } from '../../../acl/partition-access.ts'

/**
 * ACL permissions are enforced even in the mode `report`. Otherwise anyone could create a management token in that mode, and keep it once
 * ACLs are enforced.
 */
export const readsAcl = permissions(() => [{ resource: 'acl', access: 'read', always: true }])
export const writesAcl = permissions(() => [{ resource: 'acl', access: 'write', always: true }])

/** Returns the partition's ACL data. Throws if ACLs are disabled, or if the request names a peer. */
export function aclOf(call: Call): PartitionAccess {
  enabledAcl(call)
  return partitionAcl(call)
}

/** Makes the checks of `aclOf`, but also works on a client agent, which has only its own tokens. */
export function enabledAcl(call: Call): AgentAccess {
  refusePeer(call, 'ACLs are not shared between peers')
  if (call.agent.acl.mode === 'off') throw new MeshError('unauthorized', 'ACL support disabled')
  return call.agent.acl
}

/** Returns the tokens and policies of the partition, in every ACL mode. */
export function partitionAcl(call: Pick<Call, 'agent'>): PartitionAccess {
  return call.agent.acl instanceof PartitionAccess ? call.agent.acl : serverAcl(call)
}

/** Returns the ACL data for cluster-wide routes. Throws on a client agent, because only servers have that data. */
export function serverAcl({ agent: { acl } }: Pick<Call, 'agent'>): AccessControl {
  if (acl instanceof AccessControl) return acl
  throw new MeshError('unsupported', 'this agent is not a server and has no ACLs of its own; send the request to a server')
}
