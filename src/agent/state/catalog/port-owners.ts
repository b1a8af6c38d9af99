/**
 * Records where each port in the range of `import --listen auto` has led, on any host. Programs keep a port in their settings, so one that
 * was given to another partner would send that partner their calls. No record is ever deleted.
 */
import { MeshError } from '../../../lib/errors.ts'
import { portTarget } from '../../../mesh/catalog/managed-service.ts'
import type { Upstream } from '../../../mesh/catalog/service.ts'
import { autoPorts, hostService } from '../../../mesh/catalog/single-host.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Entry, Store } from '../store/store.ts'
import { putRecord } from './commit.ts'
import { keys } from './keys.ts'
import { managedSidecars } from './pending-changes.ts'
import type { Tables } from './tables/tables.ts'

/** The owner of a port that has led to more than one service. */
const several = '*'

export class PortOwners {
  readonly #store: Store
  readonly #tables: Tables

  constructor(store: Store, tables: Tables) {
    this.#store = store
    this.#tables = tables
  }

  /** Records a port. Returns false if it has also led elsewhere. */
  async record(port: Upstream): Promise<boolean> {
    const number = port.localBindPort ?? 0
    if (number < autoPorts.first || number > autoPorts.last) return true
    const [key, wanted] = [keys.portOwner(number), this.#ownerOf(port)]
    for (;;) {
      const entry = await this.#store.get(key)
      if (entry && ownerIn(entry) === wanted) return true
      const ops = [putRecord(key, { owner: entry ? several : wanted })]
      if ((await this.#store.txn({ compare: [{ key, modRevision: entry?.modRevision ?? 0 }], ops })).ok) return !entry
    }
  }

  /** Returns a port number that has led only to the service of `port`, or else one that was never used. It records nothing. */
  async choose(port: Upstream, busy: ReadonlySet<number>): Promise<number> {
    const { entries } = await this.#store.list(keys.portOwner(''))
    const owners = new Map(entries.map(entry => [Number(entry.key.slice(keys.portOwner('').length)), ownerIn(entry)]))
    // A port from before format 8 gets its record only when it moves or closes.
    for (const { service } of managedSidecars(hostService, this.#tables))
      for (const open of service.proxy.upstreams ?? []) if (portTarget(open) !== portTarget(port)) owners.set(open.localBindPort!, several)
    const wanted = this.#ownerOf(port)
    for (const [number, owner] of owners) if (owner === wanted && !busy.has(number)) return number
    for (let number = autoPorts.first; number <= autoPorts.last; number += 1) if (!owners.has(number) && !busy.has(number)) return number
    throw new MeshError('conflict', `All ports from ${autoPorts.first} to ${autoPorts.last} have been used. Give --listen a number.`)
  }

  /** The peering's id is included, because a new partner may get the name of a former one. */
  #ownerOf(port: Upstream): string {
    return `${portTarget(port)} ${this.#tables.peering(port.destinationPeer ?? '').value?.id ?? ''}`
  }
}

function ownerIn({ value }: Entry): string {
  return (parseRecord(value) as { owner: string }).owner
}
