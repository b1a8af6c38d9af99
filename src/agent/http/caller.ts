/**
 * The caller of a request as seen by the access control lists: what its token may do now. The caller remembers the permissions that it was
 * granted and checks them again whenever its policies have changed, so that streams and long polls end when the permission does.
 */
import {
  anonymousAccessorId,
  denyAllAuthorizer,
  managementAuthorizer,
  type Access,
  type Authorizer,
  type Resource,
} from '../../mesh/acl/authorizer.ts'
import { isGranted, missingPermissions, refusalOf, type Permission } from '../../mesh/acl/permission.ts'
import { MeshError } from '../../lib/errors.ts'
import type { AclMode } from '../../mesh/acl/settings.ts'
import { aclModeTopic } from '../acl/acl-tables.ts'
import type { Asking } from '../acl/denials.ts'
import { unrestricted, type Resolved, type Resolver } from '../acl/resolver.ts'
import { maxNamed, type Viewer } from '../catalog/visible-tables.ts'

/** Stands for a token that does not exist, in the mode `report`. */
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
  /** Missing permissions that were recorded. Created late, because thousands of waiting requests have none. */
  #noted: Set<string> | undefined
  /** Replaces the authorizer while a refused question is asked again to find out which permissions are missing. */
  #tracer: Authorizer | undefined

  /** `secretOf` is called only when the token matters: it throws for a request with two tokens, which routes that need nothing accept. Without `asking`, missing permissions are not recorded. */
  constructor(resolver: Resolver, secretOf: () => string, asking: Omit<Asking, 'accessorId'> | undefined) {
    this.#resolver = resolver
    this.#secretOf = secretOf
    this.#asking = asking
  }

  /** Has the resolver learn what the token may do, where it does not know all tokens. */
  async learn(): Promise<void> {
    if (!this.#resolver.learn) return
    let secret: string
    try {
      secret = this.#secretOf()
    } catch {
      // A request with two different tokens is refused when it is judged.
      return
    }
    await this.#resolver.learn(secret)
  }

  /** What the rules of the token allow, in the mode `report` too. Throws for an unknown token in the mode `enforce`. */
  get authorizer(): Authorizer {
    return this.#tracer ?? this.#now().authorizer
  }

  /** Empty while ACLs are off, and for an unknown token. */
  get accessorId(): string {
    const { accessorId } = this.#now()
    return this.#mode === 'off' ? '' : accessorId
  }

  /** The topics of the store that its permissions depend on; empty for a request that needed none. */
  get topics(): readonly string[] {
    return this.#resolved?.topics ?? []
  }

  /** Whether the client learns that results were left out of the answer. The anonymous token does not: it would reveal that they exist. */
  get isToldOfHidden(): boolean {
    return this.#hidden && this.#now().accessorId !== anonymousAccessorId
  }

  get overlooks(): boolean {
    return this.#now() !== undefined && this.#mode === 'report'
  }

  /** Records the permissions for lack of which the question was answered with no. */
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

  /** The visible elements of a list that does not come from the tables. */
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

  /** Records once more what a stream lacks in the mode `report`, so that it is among the recent denials while it lasts. */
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

  /** The error for the first missing permission that counts; undefined if the request may go on. */
  refusal(permissions: readonly Permission[]): MeshError | undefined {
    const { authorizer, accessorId } = this.#now()
    if (authorizer === managementAuthorizer) return undefined
    const missing = permissions.filter(each => !isGranted(authorizer, each))
    if (missing.length === 0) return undefined
    const counts = this.#mode === 'enforce' ? missing[0] : missing.find(each => each.always)
    this.#note(missing, counts !== undefined)
    return counts && (this.#unknown ?? refusalOf(accessorId, counts))
  }

  /** Each permission once for a request, though it is asked for before and after the body. */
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
    // The record of denials begins anew with each mode.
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
