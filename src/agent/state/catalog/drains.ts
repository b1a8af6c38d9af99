/** Stores drains and the stops of proxies, and reads whether they make a service a last resort (mesh/balance/last-resort.ts). */
import { MeshError } from '../../../lib/errors.ts'
import { advised, plainText } from '../../../lib/text/advice.ts'
import type { LastResortCause } from '../../../mesh/failures/avoidance.ts'
import type { CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { drainSubject, endDrainCommand, isDrained, lastResortMeta, stopReports } from '../../../mesh/routing/drain.ts'
import type { Drain, DrainScope } from '../../../mesh/routing/drain.ts'
import type { Store } from '../store/store.ts'
import { commit, isSameRecord, putRecord, unchanged } from './commit.ts'
import { isDown, servingStatus } from './endpoints.ts'
import { keys } from './keys.ts'
import type { ReadSet } from './tables/read-set.ts'
import type { Tables } from './tables/tables.ts'

export class Drains {
  readonly #store: Store
  readonly #tables: Tables

  constructor(store: Store, tables: Tables) {
    this.#store = store
    this.#tables = tables
  }

  /** Adds services to the drain of their cluster. */
  begin({ peer, services }: DrainScope): Promise<void> {
    return this.#change(peer, present => {
      const added = services?.filter(each => !isDrained(present, each))
      const all = added && (present ? present.services?.concat(added) : added)
      return { peer, ...(all && { services: all }), since: present?.since ?? new Date().toISOString() }
    })
  }

  /** Removes services from the drain of their cluster. Nothing happens to services that are not drained. */
  end(scope: DrainScope): Promise<void> {
    return this.#change(scope.peer, present => {
      if (present === undefined || scope.services === undefined) return undefined
      if (present.services === undefined) {
        const advice = advised`End that with "${endDrainCommand(present)}", and then drain the services that must stay empty.`
        throw new MeshError('conflict', `All services of ${drainSubject(present)} are drained. ${plainText(advice)}`)
      }
      const services = present.services.filter(each => !isDrained(scope, each))
      return services.length > 0 ? { ...present, services } : undefined
    })
  }

  /** Records for a few seconds that a proxy is stopping. */
  async noteStop(node: string, proxy: NodeService): Promise<void> {
    const lease = await this.#store.lease(stopReports.validMs)
    const put = putRecord(keys.stop(proxy.service, node, proxy.id), { node, proxyId: proxy.id })
    await this.#store.txn({ ops: [Object.assign(put, { lease: lease.id })] })
  }

  #change(peer: string, next: (present: Drain | undefined) => Drain | undefined): Promise<void> {
    return commit(this.#store, this.#tables, () => {
      const [key, present] = [keys.drain(peer), this.#tables.drain(peer).value]
      const drain = next(present)
      if (drain ? isSameRecord(present, drain) : !present) return { result: undefined }
      return { result: undefined, compare: [unchanged(key, present)], ops: [drain ? putRecord(key, drain) : { op: 'delete', key }] }
    })
  }
}

export type DrainTables = Pick<Tables, 'drain' | 'stops' | 'connectInstances'>

/** Returns why a service of this partition, or of a peer, is a last resort. */
export function lastResortOf(service: string, peer: string, tables: DrainTables, reads: ReadSet): LastResortCause | undefined {
  if (isDrained(reads.read(tables.drain(peer)), service)) return 'drained'
  const proxies = reads.read(tables.connectInstances(service, peer))
  if (peer === '') return areAllStopping(proxies, tables, reads) ? 'stopping' : undefined
  const stated = proxies[0]?.service.meta?.[lastResortMeta]
  return stated === 'drained' || stated === 'stopping' ? stated : undefined
}

/** True if some of the proxies get calls, and all of those are stopping. */
export function areAllStopping(proxies: readonly CheckServiceNode[], tables: Pick<Tables, 'stops'>, reads: ReadSet): boolean {
  const serving = proxies.filter(each => !isDown(servingStatus(each)))
  const isStopping = ({ node, service }: CheckServiceNode) =>
    reads.read(tables.stops(service.service)).some(each => each.proxyId === service.id && isSameName(each.node, node.node))
  return serving.length > 0 && serving.every(isStopping)
}
