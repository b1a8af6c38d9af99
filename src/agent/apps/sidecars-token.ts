/** On a host of `isthmus up`, the ACL token of the sidecars has an identity for each managed service, and no wider rights. */
import { KeyedMutex } from '../../lib/keyed-mutex.ts'
import type { AclToken } from '../../mesh/acl/records.ts'
import type { AccessControl } from '../acl/access-control.ts'
import { actingAs, currentActor } from '../audit/actor.ts'

export class SidecarsToken {
  readonly #tokens: AccessControl['tokens']
  readonly #accessorId: () => string | undefined
  readonly #lock = new KeyedMutex()

  /** `accessorId` returns undefined on other hosts, where the operator provides the tokens. */
  constructor(tokens: AccessControl['tokens'], accessorId: () => string | undefined) {
    this.#tokens = tokens
    this.#accessorId = accessorId
  }

  /** True if `setIdentity` would write the token, for which the caller needs `acl:write`. */
  wouldChange(name: string, isWanted: boolean): boolean {
    const token = this.#read()
    return token !== undefined && (token.serviceIdentities ?? []).some(each => each.serviceName === name) !== isWanted
  }

  setIdentity(name: string, isWanted: boolean): Promise<void> {
    return this.#lock.run('', async () => {
      if (!this.wouldChange(name, isWanted)) return
      const token = this.#read()!
      const others = (token.serviceIdentities ?? []).filter(each => each.serviceName !== name)
      const serviceIdentities = isWanted ? [...others, { serviceName: name }] : others
      // The change is audited, but left out of the access report, because it ends nobody's access.
      const actor = currentActor()
      await actingAs(actor && { ...actor, changes: [] }, () => this.#tokens.update({ ...token, serviceIdentities }, token.modifyIndex))
    })
  }

  #read(): AclToken | undefined {
    const accessorId = this.#accessorId()
    return accessorId === undefined ? undefined : this.#tokens.read(accessorId).value
  }
}
