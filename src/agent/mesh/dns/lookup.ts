/** Looks up a parsed DNS name. Names of other datacenters do not exist here, tags filter the instances, and their order is random. */
import type { Freshness } from '../../../mesh/peering/freshness.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { InstanceKind, NamedInstance, NamedNode, NamedQuery } from '../../../wire/dns/remote-names.ts'
import type { Found, Names } from './names.ts'
import type { Form } from './question.ts'

export interface LookupOptions {
  names: Names
  datacenter: string
  /** The agent's partition. */
  partition: string
  random: () => number
}

export class Lookup {
  readonly #names: Names
  readonly #datacenter: string
  readonly partition: string
  readonly #random: () => number

  constructor({ names, datacenter, partition, random }: LookupOptions) {
    this.#names = names
    this.#datacenter = datacenter
    this.partition = partition
    this.#random = random
  }

  /** Returns the usable instances, sorted by node name, then by service id. */
  instances(form: Extract<Form, { form: InstanceKind }>): Found<readonly NamedInstance[]> {
    if (!this.#isOurs(form.datacenter)) return { value: [], topics: [] }
    const { value, topics } = this.#namesOf(form.partition).instances(form.form, form.service, form.form === 'service' ? form.peer : '')
    const tag = form.form === 'service' ? form.tag : ''
    const tagged = tag === '' ? value : value.filter(({ instance }) => instance.service.tags.some(each => each.toLowerCase() === tag))
    return { value: tagged, topics }
  }

  query(form: Extract<Form, { form: 'query' }>): NamedQuery | undefined {
    return this.#isOurs(form.datacenter) ? this.#namesOf(form.partition).query(form.query) : undefined
  }

  /** Yields the items in random order, lazily: taking 3 of 10,000 costs 3 picks. */
  *drawn<T>(all: readonly T[]): Generator<T> {
    const pool = [...all]
    for (let left = pool.length; left > 0; left--) {
      const at = Math.floor(this.#random() * left)
      const each = pool[at]!
      pool[at] = pool[left - 1]!
      yield each
    }
  }

  node(form: Extract<Form, { form: 'node' }>): Found<NamedNode | undefined> {
    return this.#isOurs(form.datacenter) ? this.#namesOf(form.partition).node(form.node, form.peer) : { value: undefined, topics: [] }
  }

  virtualAddress(form: Extract<Form, { form: 'virtual' }>): Found<string | undefined> {
    return this.#isOurs(form.datacenter)
      ? this.#namesOf(form.partition).virtualAddress(form.service, form.peer)
      : { value: undefined, topics: [] }
  }

  /** The name servers of the zone: nodes with a usable instance of the service `consul`. */
  *servers(): Generator<NamedNode> {
    const seen = new Set<string>()
    for (const { instance } of this.drawn(this.#namesOf(defaultPartition).instances('service', 'consul', '').value)) {
      if (seen.has(instance.node.node)) continue
      seen.add(instance.node.node)
      yield instance.node
    }
  }

  /** Returns the reverse (PTR) name of an address in this cluster. */
  reverse(address: string): string | undefined {
    return this.#names.reverse(address)
  }

  freshness(peer: string, service: string, partition: string | undefined): Freshness {
    return this.#namesOf(partition).freshness(peer, service)
  }

  #namesOf(partition: string | undefined): Names {
    return partition === undefined || partition === this.partition ? this.#names : this.#names.of(partition)
  }

  #isOurs(datacenter: string): boolean {
    return datacenter === '' || datacenter === this.#datacenter
  }
}
