/**
 * Stores the free port that a proxy has taken for its metrics. Service discovery then lists the proxy at every server, also after a restart
 * of that server, and while the proxy is down. The records of deregistered proxies are deleted when a later port is stored.
 */
import { batches } from '../store/batches.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Op, Store } from '../store/store.ts'
import { putRecord } from './commit.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'

interface MetricsPort {
  node: string
  proxyId: string
  port: number
}

/** Pruning reads all records, so proxies that start together must not each cause it. */
const pruneEveryMs = 60_000

export class MetricsPorts {
  readonly #store: Store
  readonly #tables: Tables
  #prunedMs = -Infinity

  constructor(store: Store, tables: Tables) {
    this.#store = store
    this.#tables = tables
  }

  /** Reads all records, and returns the function that looks a proxy up in them. */
  async read(): Promise<(node: string, proxyId: string) => number | undefined> {
    const ports = new Map((await this.#list()).map(each => [keys.metricsPort(each.node, each.proxyId), each.port]))
    return (node, proxyId) => ports.get(keys.metricsPort(node, proxyId))
  }

  /** Writes nothing if the port is already stored. */
  async note(record: MetricsPort): Promise<void> {
    const key = keys.metricsPort(record.node, record.proxyId)
    const stored = await this.#store.get(key)
    if (stored && (parseRecord(stored.value) as MetricsPort).port === record.port) return
    await this.#store.txn({ ops: [putRecord(key, record)] })
    await this.#prune()
  }

  async #list(): Promise<MetricsPort[]> {
    return (await this.#store.list(keys.metricsPorts())).entries.map(each => parseRecord(each.value) as MetricsPort)
  }

  async #prune(): Promise<void> {
    if (performance.now() - this.#prunedMs < pruneEveryMs) return
    this.#prunedMs = performance.now()
    const records = await this.#list()
    // Another server may have stored the port of a registration that these tables do not show yet.
    await this.#tables.catchUp()
    const gone = records.filter(({ node, proxyId }) => !this.#tables.serviceOf(node, proxyId))
    for (const ops of batches(gone.map(({ node, proxyId }): Op => ({ op: 'delete', key: keys.metricsPort(node, proxyId) }))))
      await this.#store.txn({ ops })
  }
}
