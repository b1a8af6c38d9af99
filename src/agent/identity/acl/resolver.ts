/** The interface through which the agent's listeners resolve the secret of a request's token to its permissions. */
import type { MeshError } from '../../../lib/errors.ts'
import { anonymousAccessorId, managementAuthorizer, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import type { AclMode } from '../../../mesh/acl/settings.ts'
import { aclModeTopic } from './acl-tables.ts'
import type { Asking } from './denials.ts'

export interface Resolved {
  authorizer: Authorizer
  /** Names the token in denials, logs and metrics. Never the secret. */
  accessorId: string
  /**
   * The topics (change notifications) of the token, its roles and policies, and the ACL mode. Blocking queries and streams also wait on
   * these topics, and resolve the token again after a change. That ends them when the token is revoked or expires.
   */
  topics: readonly string[]
  /** The partition of the token. Absent for the default partition, and on client agents. */
  partition?: string
  /** Whether the token has permissions in another partition. Absent if it has none outside its own. */
  reaches?: ((partition: string) => boolean) | undefined
  /** True if DNS must omit the metadata of nodes, although the authorizer may read them. */
  hidesNodeMeta?: boolean
}

export interface Resolver {
  /** The ACL mode. It may change at any time, so read it once for each decision. */
  readonly mode: AclMode
  /** True if ACLs are enforced and deny by default, so that other hosts may be allowed to reach the API. */
  readonly deniesByDefault: boolean
  /** Applies the rules in every mode. An empty secret means the anonymous token. Fast: call it for every request, and do not cache the result. */
  resolve(secretId: string): Resolved | MeshError
  /**
   * Fetches a token that may exist elsewhere: one of several servers waits for the writes of the others, and a client agent asks a server.
   * Does nothing if the token is already known or ACLs are off. Call it before `resolve`, which does not wait. It never rejects: `resolve`
   * reports why the token is still unknown.
   */
  learn?: ((secretId: string) => Promise<void>) | undefined
  /** Records a denial. `isDenied` is false in the mode `report`, which lets the request pass. */
  noteDenied(asking: Asking, permissions: readonly Permission[], isDenied: boolean): void
}

/** The permissions of every request in the mode `off`. */
export const unrestricted: Resolved = { authorizer: managementAuthorizer, accessorId: anonymousAccessorId, topics: [aclModeTopic] }

/** A resolver that allows everything, for listeners without ACLs. */
export const openResolver: Resolver = { mode: 'off', deniesByDefault: false, resolve: () => unrestricted, noteDenied() {} }

/** Returns a resolver that follows `resolver`, except for the given methods. */
export function changedResolver(resolver: Resolver, changes: Partial<Pick<Resolver, 'resolve' | 'noteDenied'>>): Resolver {
  return {
    get mode() {
      return resolver.mode
    },
    get deniesByDefault() {
      return resolver.deniesByDefault
    },
    resolve: secretId => resolver.resolve(secretId),
    noteDenied: (...denial) => resolver.noteDenied(...denial),
    ...changes,
  }
}
