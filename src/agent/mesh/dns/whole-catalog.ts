/**
 * Indexes over the whole catalog, for DNS queries that name no service: reverse lookups, and the nodes of peers. The indexes are not
 * filtered by ACLs and are shared by all tokens, so the caller must check what its token may read.
 */
import { isIP } from 'node:net'
import { addressBytes, addressText } from '../../../lib/net/address-bytes.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** A node or a service that has a given address. */
export type Owner = { node: string } | { service: string }

export class WholeCatalog {
  readonly #tables: Tables
  readonly #owners: Derived<Map<string, Owner[]>>
  readonly #peerNodes: Derived<Map<string, Node>>

  constructor(tables: Tables, monotonicMs: () => number) {
    this.#tables = tables
    const derived = <T>(build: () => T) => new Derived(() => tables.revision, monotonicMs, build)
    this.#owners = derived(() => this.#buildOwners())
    this.#peerNodes = derived(() => this.#buildPeerNodes())
  }

  /** Returns the nodes, then the services, that have an address. It must be in canonical form. Imported addresses have no owner. */
  owners(address: string): readonly Owner[] {
    return this.#owners.get().get(address) ?? []
  }

  /** `node` must be lower case. */
  peerNode(peer: string, node: string): Node | undefined {
    return this.#peerNodes.get().get(`${peer}/${node}`)
  }

  #buildOwners(): Map<string, Owner[]> {
    const owners = new Map<string, Owner[]>()
    const add = (address: string, owner: Owner) => {
      const key = canonicalAddress(address)
      if (key === undefined) return
      const known = owners.get(key)
      if (known) known.push(owner)
      else owners.set(key, [owner])
    }
    for (const { address, node } of this.#tables.nodes().value) add(address, { node })
    for (const service of this.#tables.services().value.keys()) {
      const addresses = new Set(this.#tables.instances(service).value.map(each => each.service.address))
      for (const address of addresses) add(address, { service })
    }
    return owners
  }

  #buildPeerNodes(): Map<string, Node> {
    const nodes = new Map<string, Node>()
    for (const peer of this.#tables.importedPeers()) {
      for (const { service } of this.#tables.importedServices(peer).value) {
        for (const { node } of this.#tables.instances(service, peer).value) nodes.set(`${peer}/${node.node.toLowerCase()}`, node)
      }
    }
    return nodes
  }
}

/**
 * A value computed from the whole catalog. It is rebuilt on demand when outdated, but so seldom that rebuilding takes at most 5 % of the
 * elapsed time.
 */
class Derived<T> {
  readonly #revision: () => number
  readonly #monotonicMs: () => number
  readonly #build: () => T
  #built: { value: T; revision: number; notBeforeMs: number } | undefined

  constructor(revision: () => number, monotonicMs: () => number, build: () => T) {
    this.#revision = revision
    this.#monotonicMs = monotonicMs
    this.#build = build
  }

  get(): T {
    const revision = this.#revision()
    const startMs = this.#monotonicMs()
    if (this.#built && (this.#built.revision === revision || startMs < this.#built.notBeforeMs)) return this.#built.value
    const value = this.#build()
    const endMs = this.#monotonicMs()
    this.#built = { value, revision, notBeforeMs: endMs + 19 * (endMs - startMs) }
    return value
  }
}

export function canonicalAddress(address: string): string | undefined {
  return isIP(address) === 0 ? undefined : addressText(addressBytes(address))
}
