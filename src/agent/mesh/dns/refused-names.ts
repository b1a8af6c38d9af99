/**
 * Answers the DNS lookups of an agent whose default token is refused. As in Consul, every lookup fails with SERVFAIL rather than NXDOMAIN,
 * so that resolvers try another server and cache nothing. Only prepared queries with their own token are answered.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Freshness } from '../../../mesh/peering/freshness.ts'
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import type { NamedQuery } from '../../../wire/dns/remote-names.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { Names } from './names.ts'

/** Returns why the token is refused while ACLs are enforced. The code is `unavailable` if no server can resolve it. */
export function problemOfToken(resolver: Resolver, secretId: string): MeshError | undefined {
  if (resolver.mode !== 'enforce') return undefined
  const found = resolver.resolve(secretId)
  return found instanceof MeshError ? found : undefined
}

export class RefusedNames implements Names {
  readonly #names: Pick<Names, 'query' | 'freshness' | 'of'>
  readonly #resolver: Resolver
  readonly #problem: MeshError

  /** `names` answers prepared queries. */
  constructor(names: Pick<Names, 'query' | 'freshness' | 'of'>, resolver: Resolver, problem: MeshError) {
    this.#names = names
    this.#resolver = resolver
    this.#problem = problem
  }

  instances(): never {
    return this.#refuse()
  }

  node(): never {
    return this.#refuse()
  }

  virtualAddress(): never {
    return this.#refuse()
  }

  query(asked: string | GroupLookup): NamedQuery {
    const found = this.#names.query(asked)
    return found && found.instances.length > 0 ? found : this.#refuse()
  }

  /** Finds nothing instead of failing, because a recursor may know the address. */
  reverse(): undefined {
    return undefined
  }

  freshness(peer: string, service: string): Freshness {
    return this.#names.freshness(peer, service)
  }

  of(partition: string): Names {
    return new RefusedNames(this.#names.of(partition), this.#resolver, this.#problem)
  }

  #refuse(): never {
    this.#resolver.noteDenied({ accessorId: '', from: 'dns', request: 'DNS' }, [], true)
    throw this.#problem
  }
}
