/** Shared by the ACL endpoints: permissions, and access to the ACL data. */
import { MeshError } from '../../../../../lib/errors.ts'
import { permissions } from '../../needs.ts'
import { refusePeer } from '../../request.ts'
import type { Call, CommonCall } from '../../route.ts'
import { PartitionAccess } from '../../../../identity/acl/partition-access.ts'

/**
 * ACL permissions are enforced even in the mode `report`. Otherwise anyone could create a management token in that mode, and keep it once
 * ACLs are enforced.
 */
export const readsAcl = permissions(() => [{ resource: 'acl', access: 'read', always: true }])
export const writesAcl = permissions(() => [{ resource: 'acl', access: 'write', always: true }])

/** Returns the partition's ACL data. Throws if ACLs are disabled, or if the request names a peer. */
export function aclOf(call: Call): PartitionAccess {
  demandAclsEnabled(call)
  return call.agent.acl
}

/** Makes the checks of `aclOf`, but also works on a client agent, which has only its own tokens. */
export function demandAclsEnabled(call: CommonCall): void {
  refusePeer(call, 'ACLs are not shared between peers')
  if (call.agent.acl.mode === 'off') throw new MeshError('unauthorized', 'ACL support disabled')
}
