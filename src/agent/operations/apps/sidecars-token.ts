/** On a host of `isthmus up`, the ACL token of the sidecars has an identity for each managed service, and no wider rights. */
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import type { AccessControl } from '../../identity/acl/access-control.ts'
import { actingAs, currentActor } from '../../lib/actor.ts'

type Identities = NonNullable<AclToken['serviceIdentities']>

/** Returns the service identities of a token, or undefined if the cluster lacks that token. */
export type ReadIdentities = (
  accessorId: string,
) => Promise<{ identities: Identities; replace(next: Identities): Promise<unknown> } | undefined>

export class SidecarsToken {
  readonly #readIdentities: ReadIdentities
  readonly #accessorId: () => string | undefined
  readonly #lock = new KeyedMutex()

  /** `accessorId` returns undefined on other hosts, where the operator provides the tokens. */
  constructor(readIdentities: ReadIdentities, accessorId: () => string | undefined) {
    this.#readIdentities = readIdentities
    this.#accessorId = accessorId
  }

  /** True if `setIdentity` would write the token, for which the caller needs `acl:write`. */
  async wouldChange(name: string, isWanted: boolean): Promise<boolean> {
    return (await this.#tokenToChange(name, isWanted)) !== undefined
  }

  setIdentity(name: string, isWanted: boolean): Promise<void> {
    return this.#lock.run('', async () => {
      const token = await this.#tokenToChange(name, isWanted)
      if (!token) return
      const others = token.identities.filter(each => each.serviceName !== name)
      await token.replace(isWanted ? [...others, { serviceName: name }] : others)
    })
  }

  async #tokenToChange(name: string, isWanted: boolean): ReturnType<ReadIdentities> {
    const accessorId = this.#accessorId()
    const token = accessorId === undefined ? undefined : await this.#readIdentities(accessorId)
    return token?.identities.some(each => each.serviceName === name) === isWanted ? undefined : token
  }
}

export function identitiesInStore(tokens: AccessControl['tokens']): ReadIdentities {
  return async accessorId => {
    const token = tokens.read(accessorId).value
    if (!token) return undefined
    const replace = (serviceIdentities: Identities) => {
      // The change is audited, but left out of the access report, because it ends nobody's access.
      const actor = currentActor()
      return actingAs(actor && { ...actor, changes: [] }, () => tokens.update({ ...token, serviceIdentities }, token.modifyIndex))
    }
    return { identities: token.serviceIdentities ?? [], replace }
  }
}

/** `ask` sends a PUT to a server with the host's management token, or a GET if there is no body. */
export function identitiesAtServer(ask: (path: string, body?: object) => Promise<unknown>): ReadIdentities {
  return async accessorId => {
    const path = `/v1/acl/token/${encodeURIComponent(accessorId)}`
    const token = (await ask(path)) as { ServiceIdentities?: { ServiceName: string }[] }
    return {
      identities: (token.ServiceIdentities ?? []).map(each => ({ serviceName: each.ServiceName })),
      replace: next => ask(path, { ...token, ServiceIdentities: next.map(each => ({ ServiceName: each.serviceName })) }),
    }
  }
}
