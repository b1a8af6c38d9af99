/** The interface by which all servers of the agent find the permissions of a request from the secret of its token. */
import type { MeshError } from '../../lib/errors.ts'
import { anonymousAccessorId, managementAuthorizer, type Authorizer } from '../../mesh/acl/authorizer.ts'
import type { Permission } from '../../mesh/acl/permission.ts'
import type { AclMode } from '../../mesh/acl/settings.ts'
import { aclModeTopic } from './acl-tables.ts'
import type { Asking } from './denials.ts'

export interface Resolved {
  authorizer: Authorizer
  /** Names the token in denials, logs and metrics. Never the secret. */
  accessorId: string
  /**
   * Topics of the token, its roles and policies, and the mode. Blocking queries and streams wait on these, too, and resolve the token again when
   * they change. So they end when the token is revoked or expires.
   */
  topics: readonly string[]
  /** The partition of the token; absent for the default one, and on other hosts. */
  partition?: string
  /** Whether it has rights in another partition than its own. Absent if it has none in any. */
  reaches?: ((partition: string) => boolean) | undefined
}

export interface Resolver {
  /** May change at any time. Read it once for each decision. */
  readonly mode: AclMode
  /** ACLs are enforced and deny by default, so other hosts may reach the API. */
  readonly deniesByDefault: boolean
  /** Applies the rules in every mode. An empty secret means the anonymous token. Fast: call it for every request, and do not cache the result. */
  resolve(secretId: string): Resolved | MeshError
  /**
   * Where the token may be known elsewhere: a server of several waits for what the others wrote, another agent asks a server. Not if it is known here, or ACLs are
   * off. Call it before `resolve`, which does not wait. Never fails: `resolve` then says why the token is not known.
   */
  learn?: ((secretId: string) => Promise<void>) | undefined
  /** Records a denial. `isDenied` is false in the mode `report`, which lets the request pass. */
  noteDenied(asking: Asking, permissions: readonly Permission[], isDenied: boolean): void
}

/** The permissions of every request in the mode `off`. */
export const unrestricted: Resolved = { authorizer: managementAuthorizer, accessorId: anonymousAccessorId, topics: [aclModeTopic] }

/** For servers without access control lists. */
export const openResolver: Resolver = { mode: 'off', deniesByDefault: false, resolve: () => unrestricted, noteDenied() {} }
