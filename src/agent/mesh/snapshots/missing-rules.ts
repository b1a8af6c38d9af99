/**
 * Collects the ACL rules that a proxy's token lacks, if their absence leaves data out of its snapshot. The proxy gets these rules in its
 * `self` resource, and warns about them.
 */
import { hash } from 'node:crypto'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { policyFor } from '../../../mesh/acl/policy-text.ts'
import type { Resource } from '../../../mesh/snapshot/snapshot.ts'

/** More names than this become one rule for all names. */
const maxNames = 10

export class MissingRules {
  readonly #present: Authorizer
  /** Missing permissions by resource and access, then by name. */
  readonly #permissions = new Map<string, Map<string, Permission>>()
  #text: string | undefined

  constructor(present: Authorizer) {
    this.#present = present
  }

  add(missing: readonly Permission[]): void {
    for (const permission of missing) {
      const { resource, access, name = '', of } = permission
      const kind = `${resource} ${access}`
      const names = this.#permissions.get(kind) ?? new Map<string, Permission>()
      this.#permissions.set(kind, names)
      const key = `${of ?? ''} ${name}`
      if (names.has('all ') || names.has(key)) continue
      this.#text = undefined
      if (names.size < maxNames) names.set(key, permission)
      else {
        names.clear()
        names.set('all ', { resource, access, name: '', of: 'all' })
      }
    }
  }

  /** Returns the resources with the missing rules added to the `self` resource. */
  addTo(resources: Resource[]): Resource[] {
    if (this.#permissions.size === 0) return resources
    const all = [...this.#permissions.values()].flatMap(names => [...names.values()])
    const missingRules = (this.#text ??= policyFor(all, this.#present))
    return resources.map(each => {
      if (each.kind !== 'self' || each.value === null) return each
      const version = `${each.version}-${hash('sha256', missingRules, 'base64url').slice(0, 8)}`
      return { ...each, version, value: { ...each.value, missingRules } }
    })
  }
}
