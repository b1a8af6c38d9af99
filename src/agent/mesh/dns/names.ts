/** The interface through which the DNS server resolves names: from the catalog on a server, and from a server's answers on a client agent. */
import { unknownFreshness, type Freshness } from '../../../mesh/peering/freshness.ts'
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import type { InstanceKind, NamedInstance, NamedNode, NamedQuery } from '../../../wire/dns/remote-names.ts'

/**
 * A lookup result. `topics` names the catalog data that the value depends on. If it is undefined, topics cannot express the dependencies,
 * and the value must not be cached.
 */
export interface Found<T> {
  value: T
  topics: readonly string[] | undefined
}

/** Every method may throw `NameAwaited`. Names are lower case, and an empty `peer` means the local cluster. */
export interface Names {
  /** Returns the usable instances, sorted by node name, then by service id. */
  instances(kind: InstanceKind, service: string, peer: string): Found<readonly NamedInstance[]>
  node(node: string, peer: string): Found<NamedNode | undefined>
  virtualAddress(service: string, peer: string): Found<string | undefined>
  /** Executes the prepared query of this name or id, or a lookup in a sameness group. Returns undefined if it does not exist. */
  query(asked: string | GroupLookup): NamedQuery | undefined
  /**
   * Returns `NODE.node.DC` or `SERVICE.service.DC` for an address in the agent's partition. Outside the default partition,
   * `PARTITION.ap.DC.dc` replaces `DC`. Imported addresses have no reverse name.
   */
  reverse(address: string): string | undefined
  /** How old the imported data of a peer's service may be. */
  freshness(peer: string, service: string): Freshness
  /** Returns the names of a partition other than the agent's. */
  of(partition: string): Names
}

/** The names of a partition that does not exist, or in which nothing may be read. */
export const noNames: Names = {
  instances: () => ({ value: [], topics: [] }),
  node: () => ({ value: undefined, topics: [] }),
  virtualAddress: () => ({ value: undefined, topics: [] }),
  query: () => undefined,
  reverse: () => undefined,
  freshness: () => unknownFreshness,
  of: () => noNames,
}

/** Thrown when a name must first be fetched from a server. `resume` fetches it and then runs `again`, or rejects if no server responds. */
export class NameAwaited extends Error {
  override readonly name = 'NameAwaited'
  readonly resume: <T>(again: () => T | Promise<T>) => Promise<T>

  constructor(resume: NameAwaited['resume']) {
    super('the name is not known yet')
    this.resume = resume
  }
}
