/**
 * The names of an agent whose default token is refused: none, with an error and not as names that do not exist. Consul answers SERVFAIL, too: resolvers
 * then ask another server, and remember nothing. Only prepared queries with a token of their own are answered.
 */
import { MeshError } from '../../lib/errors.ts'
import type { Freshness } from '../../mesh/peering/freshness.ts'
import type { NamedQuery } from '../../wire/dns/remote-names.ts'
import type { Resolver } from '../acl/resolver.ts'
import type { Names } from './names.ts'

/** Why the token counts for nothing; `unavailable` if no server can say what it may do. */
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

  query(nameOrId: string): NamedQuery {
    const found = this.#names.query(nameOrId)
    return found && found.instances.length > 0 ? found : this.#refuse()
  }

  /** Recursors may know the address. */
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
