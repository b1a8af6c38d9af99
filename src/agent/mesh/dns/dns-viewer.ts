/** Limits DNS to what the agent's own token may read. With an unknown token, DNS shows nothing. */
import { MeshError } from '../../../lib/errors.ts'
import { denyAllAuthorizer, managementAuthorizer, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import type { AclMode } from '../../../mesh/acl/settings.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { unrestricted, type Resolved, type Resolver } from '../../identity/acl/resolver.ts'
import { mayReadInstance, missingFor, needsOfInstance, type Viewer } from '../../state/catalog/tables/visible-tables.ts'

type Token = Pick<Resolved, 'authorizer' | 'accessorId' | 'hidesNodeMeta'>

const unknownToken: Token = { authorizer: denyAllAuthorizer, accessorId: '' }

export class DnsViewer implements Viewer {
  readonly #resolver: Resolver
  readonly #mode: AclMode
  readonly #token: Token

  constructor(resolver: Resolver, secretId: string) {
    this.#resolver = resolver
    this.#mode = resolver.mode
    this.#token = this.#resolve(secretId)
  }

  /** Returns false if the token's permissions or the ACL mode have changed since this viewer was created. */
  isCurrent(secretId: string): boolean {
    if (this.#resolver.mode !== this.#mode) return false
    if (this.#mode === 'off') return true
    const { authorizer, accessorId } = this.#resolve(secretId)
    return authorizer.id === this.#token.authorizer.id && accessorId === this.#token.accessorId
  }

  get isUnrestricted(): boolean {
    return this.#mode === 'off'
  }

  get authorizer(): Authorizer {
    return this.#token.authorizer
  }

  get hidesNodeMeta(): boolean {
    return this.#token.hidesNodeMeta === true
  }

  get overlooks(): boolean {
    return this.#mode === 'report'
  }

  onHidden(missing: readonly Permission[]): void {
    this.#note(this.#token, missing)
  }

  /** Filters the result of a prepared query by the permissions of the token stored with it, or else of the agent's. */
  filter(secretId: string): (nodes: CheckServiceNode[]) => CheckServiceNode[] {
    const token = secretId === '' ? this.#token : this.#resolve(secretId)
    if (token.authorizer === managementAuthorizer) return nodes => nodes
    return nodes => {
      const hidden = nodes.filter(each => !mayReadInstance(token.authorizer, each))
      if (hidden.length === 0) return nodes
      this.#note(token, missingFor(token.authorizer, hidden, needsOfInstance))
      return this.overlooks ? nodes : nodes.filter(each => mayReadInstance(token.authorizer, each))
    }
  }

  #resolve(secretId: string): Token {
    if (this.#mode === 'off') return unrestricted
    const resolved = this.#resolver.resolve(secretId)
    return resolved instanceof MeshError ? unknownToken : resolved
  }

  #note({ accessorId }: Pick<Resolved, 'accessorId'>, missing: readonly Permission[]): void {
    if (missing.length > 0) this.#resolver.noteDenied({ accessorId, from: 'dns', request: 'DNS' }, missing, this.#mode === 'enforce')
  }
}
