/** Where the DNS server finds out what a name stands for: in the catalog on a server (`catalog-names.ts`), from a server on other hosts. */
import { unknownFreshness, type Freshness } from '../../mesh/peering/freshness.ts'
import type { InstanceKind, NamedInstance, NamedNode, NamedQuery } from '../../wire/dns/remote-names.ts'

/** `topics` is what the value depends on; undefined if topics cannot express it, so that the value must not be cached. */
export interface Found<T> {
  value: T
  topics: readonly string[] | undefined
}

/** All may throw a `NameAwaited`. Names are lower case; an empty `peer` is the local cluster. */
export interface Names {
  /** Usable instances, by node name, then service id. */
  instances(kind: InstanceKind, service: string, peer: string): Found<readonly NamedInstance[]>
  node(node: string, peer: string): Found<NamedNode | undefined>
  virtualAddress(service: string, peer: string): Found<string | undefined>
  /** Executes the prepared query of this name or id; undefined when there is none. */
  query(nameOrId: string): NamedQuery | undefined
  /** `NODE.node.DC` or `SERVICE.service.DC` for an address of the agent's partition, outside the default one with `PARTITION.ap.DC.dc`; imported addresses have no reverse name. */
  reverse(address: string): string | undefined
  /** How old the imported data of a peer's service may be. */
  freshness(peer: string, service: string): Freshness
  /** The names of another partition than that of the agent. */
  of(partition: string): Names
}

/** Of a partition that does not exist, or in which nothing may be read. */
export const noNames: Names = {
  instances: () => ({ value: [], topics: [] }),
  node: () => ({ value: undefined, topics: [] }),
  virtualAddress: () => ({ value: undefined, topics: [] }),
  query: () => undefined,
  reverse: () => undefined,
  freshness: () => unknownFreshness,
  of: () => noNames,
}

/** Thrown when a server has to be asked first. `resume` asks it and then runs `again`; it rejects if no server answers. */
export class NameAwaited extends Error {
  override readonly name = 'NameAwaited'
  readonly resume: <T>(again: () => T | Promise<T>) => Promise<T>

  constructor(resume: NameAwaited['resume']) {
    super('the name is not known yet')
    this.resume = resume
  }
}
