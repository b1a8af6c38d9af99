/**
 * Local nodes, services and checks, joined into instances. For each revision, nodes are applied before services, and services before
 * checks. A change of a node or of its own checks wakes the readers of every service of the node (touches their topics); a change of a
 * service or its checks wakes only the readers of that service. Returned objects are shared between readers, so do not modify them.
 */
import { isDeepStrictEqual } from 'node:util'
import type { HealthCheck } from '../../../../mesh/catalog/check.ts'
import type { Node } from '../../../../mesh/catalog/node.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { isTypical, type CheckServiceNode, type NodeService } from '../../../../mesh/catalog/service.ts'
import type { Change } from '../records.ts'
import type { Reading, Topics } from './topics.ts'
import { compareText } from '../../../../lib/collections/order.ts'

/** One service of one node. All indexes share the same object. */
interface InstanceEntry {
  key: string
  node: string
  service: NodeService
  /**
   * Cached join of node, service and checks; cleared when one of them changes. A change of one instance thus leaves the objects of the
   * other instances as they are, and readers can find the changed one by identity.
   */
  instance: CheckServiceNode | undefined
}

const nodeChecks = 'node-checks/'

type ById<T> = Map<string, T>

export class InstancesTable {
  readonly #topics: Topics
  /** This map and the next two are keyed by the lower-case node name. */
  readonly #nodes = new Map<string, Node>()
  readonly #services = new Map<string, ById<NodeService>>()
  readonly #checks = new Map<string, ById<HealthCheck>>()
  /** Checks by node and service id; the id is empty for checks of the node. */
  readonly #checksOf = new Map<string, ById<HealthCheck>>()
  /** Three indexes of instances: by lower-case service name, by the service that they are a proxy of, and the mesh gateways. */
  readonly #byName = new Map<string, ById<InstanceEntry>>()
  readonly #byTarget = new Map<string, ById<InstanceEntry>>()
  readonly #gateways: ById<InstanceEntry> = new Map()
  /** Joined instances by topic, until the topic is touched. */
  readonly #joined = new Map<string, CheckServiceNode[]>()
  /** The sorted members of a group, until one is added or removed. */
  readonly #orders = new WeakMap<ById<InstanceEntry>, InstanceEntry[]>()
  /** Cached result of `services()`. */
  #names: Map<string, string[]> | undefined
  /** Names of services with an instance that was added, removed or retagged since `#names` was checked. */
  readonly #dirtyNames = new Set<string>()
  /** The sorted services of a node, until one changes. */
  readonly #servicesInOrder = new Map<string, NodeService[]>()
  /** Nodes whose record or own checks have changed, and at which revision. */
  readonly #dirtyNodes = new Map<string, number>()

  constructor(topics: Topics) {
    this.#topics = topics
  }

  clear(): void {
    for (const map of [this.#nodes, this.#services, this.#checks, this.#checksOf, this.#byName, this.#byTarget]) map.clear()
    this.#gateways.clear()
    this.#orders.delete(this.#gateways)
    this.#joined.clear()
    this.#servicesInOrder.clear()
    this.#names = undefined
  }

  applyNode(change: Change): void {
    const key = change.path[0]!
    const isNew = !this.#nodes.has(key)
    if (change.value === undefined) this.#nodes.delete(key)
    else this.#nodes.set(key, indexed(change) as Node)
    this.#topics.touch('nodes')
    this.#touchNode(`node/${key}`, key)
    this.#touchNode(`node-services/${key}`, key)
    if (change.value === undefined) this.#topics.lose(`checks-node/${key}`)
    else if (isNew) this.#topics.touch(`checks-node/${key}`, change.createIndex)
    this.#makeDirty(key, change.modifyIndex)
  }

  applyService(change: Change): void {
    const [node, id] = change.path as [string, string]
    const before = this.#services.get(node)?.get(id)
    const after = change.value === undefined ? undefined : (indexed(change) as NodeService)
    if (before && !(after && isIndexedAlike(before, after))) this.#removeInstance(node, before)
    if (after) {
      put(this.#services, node, id, after)
      this.#addInstance(node, after)
    } else {
      drop(this.#services, node, id)
    }
    this.#servicesInOrder.delete(node)
    if (!before || !after || before.service !== after.service || before.tags.join('\0') !== after.tags.join('\0')) {
      this.#topics.touch('services', before ? undefined : change.createIndex)
      if (before && this.#names) this.#dirtyNames.add(before.service)
      if (after && this.#names?.has(after.service)) this.#dirtyNames.add(after.service)
      else if (after) this.#names = undefined
    }
    this.#touchNode(`node-services/${node}`, node)
    for (const service of [before, after]) if (service) this.#touchInstance(service)
  }

  applyCheck(change: Change): void {
    const [node, id] = change.path as [string, string]
    const before = this.#checks.get(node)?.get(id)
    const after = change.value === undefined ? undefined : (indexed(change) as HealthCheck)
    if (before) drop(this.#checksOf, instanceKey(node, before.serviceId), id)
    if (after) {
      put(this.#checks, node, id, after)
      put(this.#checksOf, instanceKey(node, after.serviceId), id, after)
    } else {
      drop(this.#checks, node, id)
    }
    this.#topics.touch('checks')
    this.#touchNode(`checks-node/${node}`, node)
    for (const check of [before, after]) {
      if (!check) continue
      if (check.serviceId === '') {
        this.#makeDirty(node, change.modifyIndex)
        continue
      }
      const service = this.#services.get(node)?.get(check.serviceId)
      if (!service) continue
      this.#invalidate(node, service)
      this.#touchInstance(service)
    }
  }

  /** Applies a floor (the stored revision of a deletion). If checks of a node were deleted, each instance on the node has changed. */
  applyFloor(name: string, revision: number): void {
    if (name.startsWith(nodeChecks)) this.#makeDirty(name.slice(nodeChecks.length), revision)
  }

  #makeDirty(node: string, revision: number): void {
    this.#dirtyNodes.set(node, Math.max(revision, this.#dirtyNodes.get(node) ?? 0))
  }

  /** Call it after all records of a revision are applied: it touches the topics that depend on several records. */
  seal(): void {
    for (const [node, revision] of this.#dirtyNodes) {
      this.#topics.at(revision)
      for (const service of this.#services.get(node)?.values() ?? []) {
        this.#invalidate(node, service)
        this.#touchInstance(service)
      }
    }
    this.#dirtyNodes.clear()
    for (const topic of this.#topics.touched()) this.#joined.delete(topic)
  }

  nodes(): Reading<Node[]> {
    return this.#topics.read(
      [...this.#nodes].sort(byKey).map(pair => pair[1]),
      'nodes',
    )
  }

  /** Finds a node without sorting. The result has no topic, so a blocking query cannot wait on it. */
  findNode(test: (node: Node) => boolean): Node | undefined {
    for (const node of this.#nodes.values()) if (test(node)) return node
    return undefined
  }

  node(name: string): Reading<Node | undefined> {
    const key = nameKey(name)
    return this.#topics.read(this.#nodes.get(key), `node/${key}`)
  }

  /** Service names with the union of their tags. */
  services(): Reading<Map<string, string[]>> {
    for (const name of this.#dirtyNames) {
      const entry = this.#byName.get(nameKey(name))
      if (this.#names && !isDeepStrictEqual(this.#names.get(name), entry && this.#collectNames([entry]).get(name))) this.#names = undefined
    }
    this.#dirtyNames.clear()
    this.#names ??= this.#collectNames(this.#byName.values())
    return this.#topics.read(this.#names, 'services')
  }

  instances(service: string): Reading<CheckServiceNode[]> {
    const name = nameKey(service)
    return this.#join(`instances//${name}`, this.#byName.get(name))
  }

  connectInstances(service: string): Reading<CheckServiceNode[]> {
    const name = nameKey(service)
    return this.#join(`connect//${name}`, this.#byTarget.get(name))
  }

  gateways(): Reading<CheckServiceNode[]> {
    return this.#join('gateways', this.#gateways)
  }

  nodeServices(name: string): Reading<{ node: Node; services: NodeService[] } | undefined> {
    const key = nameKey(name)
    const node = this.#nodes.get(key)
    const services = this.#servicesInOrder.get(key) ?? sortedValues(this.#services.get(key))
    if (services.length > 0) this.#servicesInOrder.set(key, services)
    return this.#topics.read(node && { node, services }, `node-services/${key}`)
  }

  /** One instance by its node and id, for writers. */
  serviceOf(node: string, id: string): NodeService | undefined {
    return this.#services.get(nameKey(node))?.get(id)
  }

  checkOf(node: string, id: string): HealthCheck | undefined {
    return this.#checks.get(nameKey(node))?.get(id)
  }

  checksOfInstance(node: string, serviceId: string): HealthCheck[] {
    return sortedValues(this.#checksOf.get(instanceKey(nameKey(node), serviceId)))
  }

  checksOfNode(name: string): Reading<HealthCheck[]> {
    const key = nameKey(name)
    return this.#topics.read(sortedValues(this.#checks.get(key)), `checks-node/${key}`)
  }

  checksOfService(service: string): Reading<HealthCheck[]> {
    const name = nameKey(service)
    const value = this.#ordered(this.#byName.get(name)).flatMap(({ key }) => sortedValues(this.#checksOf.get(key)))
    return this.#topics.read(value, `instances//${name}`)
  }

  checksInState(state: string): Reading<HealthCheck[]> {
    const wanted = (check: HealthCheck) => state === 'any' || check.status === state
    const nodes = [...this.#checks].filter(([, checks]) => [...checks.values()].some(wanted))
    return this.#topics.read(
      nodes.sort(byKey).flatMap(([, checks]) => sortedValues(checks).filter(wanted)),
      'checks',
    )
  }

  #collectNames(groups: Iterable<ById<InstanceEntry>>): Map<string, string[]> {
    const tags = new Map<string, Set<string>>()
    for (const entry of groups) {
      for (const { service } of entry.values()) {
        const known = tags.get(service.service) ?? new Set()
        for (const tag of service.tags) known.add(tag)
        tags.set(service.service, known)
      }
    }
    return new Map([...tags].sort(byKey).map(([name, set]): [string, string[]] => [name, [...set].sort()]))
  }

  #join(topic: string, entry: ById<InstanceEntry> | undefined): Reading<CheckServiceNode[]> {
    let value = this.#joined.get(topic)
    if (!value) {
      value = []
      for (const each of this.#ordered(entry)) {
        each.instance ??= this.#joinInstance(each)
        if (each.instance) value.push(each.instance)
      }
      // Cache existing services only, so that requests for random names use no memory.
      if (value.length > 0) this.#joined.set(topic, value)
    }
    return this.#topics.read(value, topic)
  }

  #joinInstance({ key, node, service }: InstanceEntry): CheckServiceNode | undefined {
    const at = this.#nodes.get(node)
    if (!at) return undefined
    const nodeChecks = sortedValues(this.#checksOf.get(instanceKey(node, '')))
    return { node: at, service, checks: [...nodeChecks, ...sortedValues(this.#checksOf.get(key))] }
  }

  /** Returns the instances sorted by node, then by service id. */
  #ordered(entry: ById<InstanceEntry> | undefined): readonly InstanceEntry[] {
    if (!entry) return []
    let order = this.#orders.get(entry)
    if (!order) {
      order = [...entry.values()].sort((a, b) => compareText(a.node, b.node) || compareText(a.service.id, b.service.id))
      this.#orders.set(entry, order)
    }
    return order
  }

  #addInstance(node: string, service: NodeService): void {
    const key = instanceKey(node, service.id)
    const known = this.#byName.get(nameKey(service.service))?.get(key)
    if (known) {
      Object.assign(known, { service, instance: undefined })
      return
    }
    const entry = { key, node, service, instance: undefined }
    const target = meshTarget(service)
    const groups = [group(this.#byName, nameKey(service.service))]
    if (target !== undefined) groups.push(group(this.#byTarget, nameKey(target)))
    if (service.kind === 'mesh-gateway') groups.push(this.#gateways)
    for (const each of groups) {
      each.set(key, entry)
      this.#orders.delete(each)
    }
  }

  /** Drops the joined instance, because one of its records changed. */
  #invalidate(node: string, service: NodeService): void {
    const entry = this.#byName.get(nameKey(service.service))?.get(instanceKey(node, service.id))
    if (entry) entry.instance = undefined
  }

  #removeInstance(node: string, service: NodeService): void {
    const key = instanceKey(node, service.id)
    const target = meshTarget(service)
    for (const [map, name] of [
      [this.#byName, service.service],
      [this.#byTarget, target],
    ] as const) {
      if (name === undefined) continue
      const entry = map.get(nameKey(name))
      if (entry) this.#orders.delete(entry)
      drop(map, nameKey(name), key)
    }
    if (this.#gateways.delete(key)) this.#orders.delete(this.#gateways)
  }

  #touchInstance(service: NodeService): void {
    const name = nameKey(service.service)
    if (this.#byName.has(name)) this.#topics.touch(`instances//${name}`)
    else this.#topics.lose(`instances//${name}`)
    const target = meshTarget(service)
    if (target !== undefined) {
      const topic = `connect//${nameKey(target)}`
      if (this.#byTarget.has(nameKey(target))) this.#topics.touch(topic)
      else this.#topics.lose(topic)
    }
    if (service.kind === 'mesh-gateway') this.#topics.touch('gateways')
  }

  #touchNode(topic: string, node: string): void {
    if (this.#nodes.has(node)) this.#topics.touch(topic)
    else this.#topics.lose(topic)
  }
}

/** The service that an instance is a mesh endpoint of: a sidecar's destination, or the own name of a native instance. */
export function meshTarget(service: NodeService): string | undefined {
  if (service.kind === 'connect-proxy') return service.proxy.destinationServiceName || undefined
  return isTypical(service.kind) && service.connect.native ? service.service : undefined
}

/** The record of a change, with the indexes of its entry. */
export function indexed({ value, createIndex, modifyIndex }: Change): object {
  // Not a spread: V8 would give each record its own hidden class, which makes every scan of a table several times slower.
  return Object.assign(value as object, { createIndex, modifyIndex })
}

function byKey(a: readonly [string, unknown], b: readonly [string, unknown]): number {
  return compareText(a[0], b[0])
}

function sortedValues<T>(map: ById<T> | undefined): T[] {
  if (!map) return []
  // Fast path: most instances have one check.
  return map.size === 1 ? [...map.values()] : [...map].sort(byKey).map(pair => pair[1])
}

/** True if both versions of a service belong to the same groups of the instance indexes. */
function isIndexedAlike(a: NodeService, b: NodeService): boolean {
  return a.service === b.service && a.kind === b.kind && meshTarget(a) === meshTarget(b)
}

function group(map: Map<string, ById<InstanceEntry>>, name: string): ById<InstanceEntry> {
  let entry = map.get(name)
  if (!entry) {
    entry = new Map()
    map.set(name, entry)
  }
  return entry
}

function put<T>(map: Map<string, ById<T>>, key: string, id: string, value: T): void {
  const inner = map.get(key)
  if (inner) inner.set(id, value)
  else map.set(key, new Map([[id, value]]))
}

function drop<T>(map: Map<string, ById<T>>, key: string, id: string): void {
  const inner = map.get(key)
  inner?.delete(id)
  if (inner?.size === 0) map.delete(key)
}

/** Names may contain any character, so the key starts with the length of the node name to stay unambiguous. */
function instanceKey(node: string, serviceId: string): string {
  return `${node.length}/${node}/${serviceId}`
}
