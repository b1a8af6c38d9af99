/** How a view of the web UI is defined. */
import type { Permission } from '../../../../mesh/acl/permission.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import type { Query } from '../request.ts'
import type { Call } from '../route.ts'

/** `query` has the parameters of the view. */
export type ViewCall = Pick<Call, 'agent' | 'unfiltered' | 'caller' | 'query'> & {
  /** A key for the view's own caches: the same object each time that this view is read with these permissions. */
  identity: object
  /** The token's secret; set only for a view with `readsToken`. */
  token?: string
}

export interface View<Value> {
  /** The permissions to check for each request. A view without `needs` must read only the ACL-filtered tables. */
  needs?: (query: Query, agent: Call['agent']) => Permission[]
  /**
   * Computes the view. Callers with the same authorizer share the result, so it must depend on nothing else about the caller, unless
   * `readsToken` is set.
   */
  read: (call: ViewCall, reads: ReadSet) => Value | Promise<Value>
  /** Fills caches in slices if the first `read` would take long. Returns undefined when the view can be read. */
  warmUp?: (tables: Call['unfiltered']) => Promise<void> | undefined
  /** The value is a list of rows with ids, and only rows that changed are sent. */
  hasRows?: true
  /** The value changes without a write, as ages and rates do. */
  isVolatile?: true
  /** The value depends on the rights of the token in other partitions, so tokens do not share it. Needs `isVolatile`. */
  readsToken?: true
  /** Set if forms use the value for check-and-set. The view is then recomputed right after a change, without the usual delay. */
  isEdited?: true
}
