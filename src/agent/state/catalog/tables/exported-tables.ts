/**
 * A read view of the caller's own partition in which instance lookups return the instances that another partition exports to it. The view
 * omits details that reveal other services of the exporter: an instance's upstreams, its proxy settings and the requests of its checks.
 */
import { asExported } from '../partition-exports.ts'
import { MeshError } from '../../../../lib/errors.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import type { ForeignTables } from './foreign-tables.ts'
import type { Reading, Tables } from './tables.ts'
import { mayReadImported, VisibleTables, type Viewer } from './visible-tables.ts'

export class ExportedTables extends VisibleTables {
  readonly #own: string
  readonly #exporter: ForeignTables
  readonly #viewer: Viewer

  constructor(own: Tables, exporter: string, viewer: Viewer) {
    super(own, viewer)
    this.#own = own.partitionName
    this.#exporter = own.foreign(exporter)
    this.#viewer = viewer
  }

  override instances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    return this.#exported(service, peer, () => this.#exporter.instances(service))
  }

  override connectInstances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    return this.#exported(service, peer, () => this.#exporter.connectInstances(service))
  }

  /** Reads exported instances. The index covers only the instances, so that it does not reveal changes of other exports. */
  #exported(service: string, peer: string, read: () => Reading<CheckServiceNode[]>): Reading<CheckServiceNode[]> {
    const exported = this.#exporter.exports(service)
    const refused = (why: string) => new MeshError('permission-denied', `Permission denied: ${why}`)
    if (!mayReadImported(this.#viewer.authorizer))
      throw refused(
        `to read what other partitions export, a token needs service:write for a service of ${this.#own}, or to read all its services and nodes`,
      )
    if (!exported.value || peer !== '')
      throw refused(
        `no partition ${this.#exporter.partition} exports ${JSON.stringify(service)} to ${this.#own}; ask its operator for that`,
      )
    const { value, index, topics } = read()
    return { value: value.map(shownAsExported), index, topics: [...topics, ...exported.topics] }
  }
}

const shown = new WeakMap<CheckServiceNode, CheckServiceNode>()

function shownAsExported(instance: CheckServiceNode): CheckServiceNode {
  if (!shown.has(instance)) shown.set(instance, asExported(instance))
  return shown.get(instance)!
}
