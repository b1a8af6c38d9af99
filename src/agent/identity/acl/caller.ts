/**
 * The caller of a request as the ACL system sees it: the current permissions of its token. A `Caller` remembers the permissions that it was
 * granted and checks them again whenever its policies change, so that streams and long polls end when a permission is revoked.
 */
import {
  anonymousAccessorId,
  denyAllAuthorizer,
  managementAuthorizer,
  type Access,
  type Authorizer,
  type Resource,
} from '../../../mesh/acl/authorizer.ts'
import { isGranted, missingPermissions, refusalOf, type Permission } from '../../../mesh/acl/permission.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { AclMode } from '../../../mesh/acl/settings.ts'
import { aclModeTopic } from './acl-tables.ts'
import type { Asking } from './denials.ts'
import { unrestricted, type Resolved, type Resolver } from './resolver.ts'
import { maxNamed, type Viewer } from '../../state/catalog/tables/visible-tables.ts'

/** Stands in for a token that does not exist, in the ACL mode `report`, which records denials without enforcing them. */
const unknownToken = { authorizer: denyAllAuthorizer, accessorId: '', topics: [aclModeTopic] }

export class Caller implements Viewer {
  readonly #resolver: Resolver
  readonly #secretOf: () => string
  readonly #asking: Omit<Asking, 'accessorId'> | undefined
  readonly #granted: Permission[] = []
  #resolved: Resolved | undefined
  #mode: AclMode = 'off'
  /** Why the token is not known; set only in the mode `report`. */
  #unknown: MeshError | undefined
  #hidden = false
  /** Missing permissions already recorded for this request. Allocated lazily, because thousands of waiting requests have none. */
  #noted: Set<string> | undefined
  /** Replaces the authorizer while `overlook` repeats a denied check to find out which permissions are missing. */
  #tracer: Authorizer | undefined

  /**
   * `secretOf` is called only when the token is needed, because it throws for a request with two tokens, which routes without permissions
   * accept. Without `asking`, missing permissions are not recorded.
   */
  constructor(resolver: Resolver, secretOf: () => string, asking: Omit<Asking, 'accessorId'> | undefined) {
    this.#resolver = resolver
    this.#secretOf = secretOf
    this.#asking = asking
  }

  /** Fetches the token's permissions, on an agent whose resolver does not hold all tokens. */
  async learn(): Promise<void> {
    if (!this.#resolver.learn) return
    let secret: string
    try {
      secret = this.#secretOf()
    } catch {
      // A request with two different tokens is refused later, when it is authorized.
      return
    }
    await this.#resolver.learn(secret)
  }

  /** The authorizer for the token's own rules, even in the ACL mode `report`. Throws for an unknown token in the mode `enforce`. */
  get authorizer(): Authorizer {
    return this.#tracer ?? this.#now().authorizer
  }

  /** Empty while ACLs are off, and for an unknown token. */
  get accessorId(): string {
    const { accessorId } = this.#now()
    return this.#mode === 'off' ? '' : accessorId
  }

  /** The store topics that the token's permissions depend on; empty if the request needed no permission. */
  get topics(): readonly string[] {
    return this.#resolved?.topics ?? []
  }

  /**
   * Whether the response should say that ACLs filtered its results. Never true for the anonymous token, which must not learn that hidden
   * results exist.
   */
  get isToldOfHidden(): boolean {
    return this.#hidden && this.#now().accessorId !== anonymousAccessorId
  }

  get overlooks(): boolean {
    return this.#now() !== undefined && this.#mode === 'report'
  }

  /** Repeats a denied authorization check, and records the permissions that it lacked. */
  overlook(question: (authorizer: Authorizer) => unknown): void {
    const { authorizer } = this.#now()
    const missing = missingPermissions(authorizer, tracer => {
      this.#tracer = tracer
      try {
        question(tracer)
      } finally {
        this.#tracer = undefined
      }
    })
    this.onHidden(missing)
  }

  onHidden(missing: readonly Permission[], isTold = true): void {
    const isDenied = !this.overlooks
    if (isDenied && isTold) this.#hidden = true
    this.#note(missing, isDenied)
  }

  /** Throws the "Permission denied" error that clients expect. */
  demand(resource: Resource, access: Access, name?: string): void {
    this.demandAll([{ resource, access, ...(name !== undefined && { name }) }])
  }

  demandAll(permissions: readonly Permission[]): void {
    this.#judge(permissions)
    this.#granted.push(...permissions)
  }

  may(resource: Resource, access: Access, name?: string): boolean {
    return this.authorizer.allows(resource, access, name)
  }

  /** Filters a list by `sees`, for data that does not come from the ACL-filtered tables. In the mode `report`, nothing is removed. */
  only<T>(all: readonly T[], sees: (each: T) => boolean): T[] {
    const visible = all.filter(sees)
    if (visible.length === all.length) return visible
    for (const each of all.filter(each => !sees(each)).slice(0, maxNamed)) this.overlook(() => sees(each))
    return this.overlooks ? [...all] : visible
  }

  /** Resolves the token again. Throws when it no longer exists or has lost a permission that it was granted. */
  renew(): void {
    if (this.#resolved === undefined) return
    this.#resolved = undefined
    this.#hidden = false
    this.#judge(this.#granted)
  }

  /** In the mode `report`, records a stream's missing permissions again, so that they stay among the recent denials while it is open. */
  noteAgain(): void {
    if (this.#mode !== 'report') return
    this.#noted?.clear()
    if (this.#unknown && this.#asking) this.#resolver.noteDenied({ ...this.#asking, accessorId: '' }, [], false)
    this.refusal(this.#granted)
  }

  #judge(permissions: readonly Permission[]): void {
    const refusal = this.refusal(permissions)
    if (refusal) throw refusal
  }

  /** Returns the error for the first missing permission that the ACL mode enforces; undefined if the request may proceed. */
  refusal(permissions: readonly Permission[]): MeshError | undefined {
    const { authorizer, accessorId } = this.#now()
    if (authorizer === managementAuthorizer) return undefined
    const missing = permissions.filter(each => !isGranted(authorizer, each))
    if (missing.length === 0) return undefined
    const counts = this.#mode === 'enforce' ? missing[0] : missing.find(each => each.always)
    this.#note(missing, counts !== undefined)
    return counts && (this.#unknown ?? refusalOf(accessorId, counts))
  }

  /** Records each missing permission once per request, although permissions are checked both before and after the body is read. */
  #note(missing: readonly Permission[], isDenied: boolean): void {
    if (missing.length === 0 || !this.#asking) return
    const noted = (this.#noted ??= new Set())
    const news = missing.filter(({ resource, access, name, of }) => {
      const key = `${resource} ${access} ${of} ${name}`
      return !noted.has(key) && noted.add(key)
    })
    if (news.length > 0) this.#resolver.noteDenied({ ...this.#asking, accessorId: this.#now().accessorId }, news, isDenied)
  }

  #now(): Resolved {
    if (this.#resolved !== undefined) return this.#resolved
    // The log of denials is reset when the ACL mode changes, so this request must record its missing permissions again.
    if (this.#mode !== this.#resolver.mode) this.#noted = undefined
    this.#mode = this.#resolver.mode
    this.#unknown = undefined
    if (this.#mode === 'off') return (this.#resolved = unrestricted)
    const resolved = this.#resolve()
    if (!(resolved instanceof MeshError)) return (this.#resolved = resolved)
    const isDenied = this.#mode === 'enforce'
    if (this.#asking) this.#resolver.noteDenied({ ...this.#asking, accessorId: '' }, [], isDenied)
    if (isDenied) throw resolved
    this.#unknown = resolved
    return (this.#resolved = unknownToken)
  }

  #resolve(): Resolved | MeshError {
    try {
      return this.#resolver.resolve(this.#secretOf())
    } catch (error) {
      // A request with two different tokens counts as one with an unknown token.
      if (error instanceof MeshError) return error
      throw error
    }
  }
}
