/**
 * All writes of the catalog: registrations, deregistrations and imported sets. A registration is one store transaction; an identical one
 * writes nothing. Each method resolves when the write is durable and visible in this process's in-memory indexes of the store (the tables).
 */
import { MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { UpstreamName } from '../../../mesh/snapshot/snapshot.ts'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import type { Locality, Node } from '../../../mesh/catalog/node.ts'
import { checkNodeService, isAnyAddress } from '../../../mesh/catalog/registration.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import { batches } from '../store/batches.ts'
import type { Compare, Op, Store } from '../store/store.ts'
import { commit, isSameRecord, putRecord, unchanged, type Proposal } from './commit.ts'
import { Imports } from './imports/imports.ts'
import { meshTarget } from './tables/instances-table.ts'
import { MetricsPorts } from './metrics-ports.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'
import { virtualAddressTag, VirtualIps, withVirtualAddress } from './virtual-ips.ts'

/** The decoded body of PUT /v1/catalog/register. */
export interface RegisterRequest {
  node: string
  address?: string
  id?: string
  datacenter?: string
  taggedAddresses?: Record<string, string> | null
  nodeMeta?: Record<string, string> | null
  locality?: Locality
  peerName?: string
  /** Do not change an existing node. */
  skipNodeUpdate?: boolean
  service?: Partial<NodeService>
  check?: Partial<HealthCheck>
  checks?: Partial<HealthCheck>[]
}

interface DeregisterRequest {
  node: string
  serviceId?: string
  checkId?: string
}

/**
 * Registrations and deregistrations to write together with the caller's own operations (`ops`), if the conditions in `compare` hold. Pass
 * conditions that another server may change as a function: it is called for each attempt, and throws if the change is outdated.
 */
export interface CatalogChange {
  register?: readonly RegisterRequest[]
  deregister?: readonly DeregisterRequest[]
  ops?: readonly Op[]
  compare?: readonly Compare[] | (() => readonly Compare[])
}

/** Virtual addresses that one write reserves, by service name. Several registrations in the write may need the same address. */
type Claims = Map<string, string>

/** A validated registration with all defaults. */
interface Registration {
  node: Node
  skipNodeUpdate: boolean
  service: NodeService | undefined
  checks: HealthCheck[]
}

const maxChecksAtOnce = 100

export class Catalog {
  readonly metricsPorts: MetricsPorts
  readonly #store: Store
  readonly #tables: Tables
  readonly #datacenter: string
  readonly #virtualIps: VirtualIps
  readonly #reserving = new KeyedMutex()
  readonly #imports: Imports

  constructor(options: { store: Store; tables: Tables; datacenter: string }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#datacenter = options.datacenter
    this.metricsPorts = new MetricsPorts(options.store, options.tables)
    this.#virtualIps = new VirtualIps(options.tables)
    this.#imports = new Imports({ store: options.store, tables: options.tables, virtualIps: this.#virtualIps })
  }

  async register(request: RegisterRequest): Promise<void> {
    const registration = checkRegistration(request, this.#datacenter)
    await commit(this.#store, this.#tables, () => this.#propose(registration, new Map()))
  }

  /** Stores the virtual address of a name without a sidecar in this partition. */
  reserveAddress(name: UpstreamName, derived: string): Promise<void> {
    return this.#reserving.run(derived, () => commit(this.#store, this.#tables, () => this.#virtualIps.reserve(name, derived)))
  }

  /** True if a registration would change nothing. */
  isRegistered(request: RegisterRequest): boolean {
    return this.#propose(checkRegistration(request, this.#datacenter), new Map()).ops!.length === 0
  }

  /**
   * Writes the whole change in one transaction, or nothing. A change that is too large for that is written in parts, if it has no
   * conditions.
   */
  async change({ register = [], deregister = [], ops = [], compare = [] }: CatalogChange): Promise<void> {
    const registrations = register.map(each => checkRegistration(each, this.#datacenter))
    try {
      await commit(this.#store, this.#tables, () => {
        const claims: Claims = new Map()
        const parts = [...deregister.map(each => this.#proposeRemoval(each)), ...registrations.map(each => this.#propose(each, claims))]
        // The last operation on a key wins: two registrations may both contain the record of their node, and a check may move from a
        // service that is removed.
        const byKey = new Map(
          [...parts.flatMap(each => each.ops ?? []), ...ops].map(op => [op.op === 'delete-prefix' ? op.prefix : op.key, op]),
        )
        const own = typeof compare === 'function' ? compare() : compare
        return { result: undefined, ops: [...byKey.values()], compare: [...own, ...parts.flatMap(each => each.compare ?? [])] }
      })
    } catch (error) {
      const hasConditions = typeof compare === 'function' || compare.length > 0
      if (!(error instanceof MeshError) || error.code !== 'too-large' || hasConditions) throw error
      await this.#changeInParts({ register, deregister, ops })
    }
  }

  /**
   * Writes a change in several transactions. The caller's puts come first, then the registrations and deregistrations, and the caller's
   * deletions last.
   */
  async #changeInParts({ register = [], deregister = [], ops = [] }: CatalogChange): Promise<void> {
    const isPut = (op: Op) => op.op === 'put'
    for (const batch of batches(ops.filter(isPut))) await this.#store.txn({ ops: batch })
    for (const { checks = [], ...request } of register) {
      for (let i = 0; i === 0 || i < checks.length; i += maxChecksAtOnce) {
        await this.register({ ...request, service: i === 0 ? request.service : undefined, checks: checks.slice(i, i + maxChecksAtOnce) })
      }
    }
    for (const request of deregister) await this.deregister(request)
    for (const batch of batches(ops.filter(op => !isPut(op)))) await this.#store.txn({ ops: batch })
  }

  /** Removes a node with everything on it, one service with its checks, or one check. Succeeds if it does not exist. */
  async deregister(request: DeregisterRequest): Promise<void> {
    const { node, serviceId } = request
    if (node === '') throw new MeshError('invalid', 'Must provide node')
    if (serviceId) await this.#deregisterManyChecks(node, serviceId)
    await commit(this.#store, this.#tables, () => this.#proposeRemoval(request))
  }

  #proposeRemoval({ node, serviceId, checkId }: DeregisterRequest): Proposal<void> {
    if (serviceId) {
      if (!this.#tables.serviceOf(node, serviceId)) return { result: undefined }
      const checks = this.#tables.checksOfInstance(node, serviceId)
      return {
        result: undefined,
        ops: [keys.service(node, serviceId), ...checks.map(check => keys.check(node, check.checkId))].map(key => ({ op: 'delete', key })),
      }
    }
    if (checkId) {
      if (!this.#tables.checkOf(node, checkId)) return { result: undefined }
      return { result: undefined, ops: [{ op: 'delete', key: keys.check(node, checkId) }] }
    }
    if (!this.#tables.node(node).value) return { result: undefined }
    return {
      result: undefined,
      ops: [
        { op: 'delete', key: keys.node(node) },
        { op: 'delete-prefix', prefix: keys.service(node, '') },
        { op: 'delete-prefix', prefix: keys.check(node, '') },
      ],
    }
  }

  /** Replaces the instances that were imported for a peer's service, and returns their digest. An empty list deletes the service. */
  replaceImported(peer: string, service: string, instances: CheckServiceNode[], receivedAtMs: number): Promise<string | undefined> {
    return this.#imports.replace(peer, service, instances, receivedAtMs)
  }

  /**
   * Deletes the peer's imported services for which `keep` returns false, and the rows of outdated versions (generations) of its services.
   */
  sweepImported(peer: string, keep: (service: string) => boolean): Promise<void> {
    return this.#imports.sweep(peer, keep)
  }

  /** Records the names that a peer exports. Each has a virtual address until a later list omits it. */
  listImported(peer: string, names: readonly string[]): Promise<void> {
    return this.#imports.list(peer, names)
  }

  /** Deletes everything that was imported from the peer, and nothing else. */
  purgeImported(peer: string): Promise<void> {
    return this.#imports.purge(peer)
  }

  /** Deletes the remains of imports that a crash interrupted. Called once at the start. */
  collectImported(): Promise<void> {
    return this.#imports.collect()
  }

  /**
   * Deletes checks of a service separately when they do not fit into one transaction with it. Failing checks are deleted last, so a crash
   * makes no instance healthy.
   */
  async #deregisterManyChecks(node: string, serviceId: string): Promise<void> {
    const rank = ({ status }: { status: string }) => ['warning', 'critical'].indexOf(status)
    const many = [...this.#tables.checksOfInstance(node, serviceId)].sort((a, b) => rank(b) - rank(a)).slice(maxChecksAtOnce)
    for (let i = 0; i < many.length; i += maxChecksAtOnce) {
      const ops = many.slice(i, i + maxChecksAtOnce).map((check): Op => ({ op: 'delete', key: keys.check(node, check.checkId) }))
      const { revision } = await this.#store.txn({ ops })
      await this.#tables.reached(revision)
    }
  }

  #propose({ node, skipNodeUpdate, service, checks }: Registration, claims: Claims): Proposal<void> {
    const ops: Op[] = []
    const compare: Compare[] = []
    const current = this.#tables.node(node.node).value
    compare.push(unchanged(keys.node(node.node), current))
    if (!current || (!skipNodeUpdate && !isSameRecord(current, node))) ops.push(putRecord(keys.node(node.node), node))
    if (service) {
      const placed = this.#withVirtualIp(service, claims, ops, compare)
      if (!isSameRecord(this.#tables.serviceOf(node.node, service.id), placed))
        ops.push(putRecord(keys.service(node.node, service.id), placed))
    }
    for (const check of checks) {
      const placed = this.#withService(check, node.node, service, compare)
      if (!isSameRecord(this.#tables.checkOf(node.node, check.checkId), placed))
        ops.push(putRecord(keys.check(node.node, check.checkId), placed))
    }
    return { result: undefined, ops, compare }
  }

  #withVirtualIp(service: NodeService, claims: Claims, ops: Op[], compare: Compare[]): NodeService {
    const target = meshTarget(service)
    if (target === undefined) return service
    const claimed = claims.get(nameKey(target))
    if (claimed !== undefined) return withVirtualAddress(service, claimed)
    const claim = this.#virtualIps.claim('', target)
    claims.set(nameKey(target), claim.address)
    ops.push(...claim.ops)
    compare.push(...claim.compare)
    return withVirtualAddress(service, claim.address)
  }

  /** Adds the name and tags of a check's service, which must be registered or part of the same request. */
  #withService(check: HealthCheck, node: string, registered: NodeService | undefined, compare: Compare[]): HealthCheck {
    if (check.serviceId === '') return check
    let service = registered
    if (service?.id !== check.serviceId) {
      service = this.#tables.serviceOf(node, check.serviceId)
      if (!service) throw new MeshError('invalid', `Unknown service ID '${check.serviceId}' for check ID '${check.checkId}'`)
      compare.push(unchanged(keys.service(node, service.id), service))
    }
    return { ...check, serviceName: service.service, serviceTags: service.tags }
  }
}

const nodeIdPattern = /^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$/i

const refuse = (message: string) => new MeshError('invalid', message)

function checkRegistration(request: RegisterRequest, datacenter: string): Registration {
  if (request.datacenter && request.datacenter !== datacenter) throw refuse('No path to datacenter')
  if (!request.node) throw refuse('Must provide node')
  if (request.peerName || request.service?.peerName) throw refuse('cannot register requests with PeerName in them')
  if (!request.address && !request.skipNodeUpdate) throw refuse('Must provide address if SkipNodeUpdate is not set')
  const service = request.service && checkedService(request.service)
  const checks = [...(request.check ? [request.check] : []), ...(request.checks ?? [])]
  return {
    node: checkedNode({ ...request, meta: request.nodeMeta }, datacenter),
    skipNodeUpdate: request.skipNodeUpdate ?? false,
    service,
    checks: checks.map(check => checkedCheck(check, request.node)),
  }
}

/** A validated node with all defaults. */
export function checkedNode(given: Partial<Node>, datacenter: string): Node {
  if (!given.node) throw refuse('Must provide node')
  if (given.id && given.id.length !== 36) throw refuse('Bad node ID: uuid string is wrong length')
  if (given.id && !nodeIdPattern.test(given.id)) throw refuse('Bad node ID: uuid is improperly formatted')
  return {
    id: given.id ?? '',
    node: given.node,
    address: given.address ?? '',
    datacenter,
    taggedAddresses: given.taggedAddresses ?? null,
    meta: given.meta ?? null,
    locality: given.locality,
    createIndex: 0,
    modifyIndex: 0,
  }
}

/** A validated service with all defaults. */
export function checkedService(given: Partial<NodeService>): NodeService {
  const id = given.id || given.service || ''
  if (id !== '' && !given.service) throw refuse('Must provide service name (Service.Service) when service ID is provided')
  if (!given.service) throw refuse('Must provide service name (Service.Service)')
  if (isAnyAddress(given.address ?? '')) throw refuse('Invalid service address')
  const { [virtualAddressTag]: _ours, ...taggedAddresses } = given.taggedAddresses ?? {}
  const service: NodeService = {
    ...given,
    id,
    service: given.service,
    tags: given.tags ?? [],
    address: given.address ?? '',
    taggedAddresses: Object.keys(taggedAddresses).length > 0 ? taggedAddresses : undefined,
    meta: given.meta ?? null,
    weights: given.weights ?? { passing: 1, warning: 1 },
    enableTagOverride: given.enableTagOverride ?? false,
    proxy: given.proxy ?? { mode: '', meshGateway: {}, expose: {} },
    connect: given.connect ?? {},
    peerName: '',
    createIndex: 0,
    modifyIndex: 0,
  }
  const problem = checkNodeService(service)
  if (problem !== undefined) throw refuse(problem)
  return service
}

/** A validated check with all defaults, but without the name and tags of its service. */
export function checkedCheck(check: Partial<HealthCheck>, node: string): HealthCheck {
  if (check.node && check.node.toLowerCase() !== node.toLowerCase()) {
    throw new MeshError('invalid', `check node "${check.node}" does not match node "${node}"`)
  }
  return {
    node,
    checkId: check.checkId || check.name || '',
    name: check.name ?? '',
    status: check.status || 'critical',
    notes: check.notes ?? '',
    output: check.output ?? '',
    ...(check.cause && { cause: check.cause }),
    ...(check.accessorId && { accessorId: check.accessorId }),
    serviceId: check.serviceId ?? '',
    serviceName: '',
    serviceTags: [],
    // Derive the type from the definition, as Consul does.
    type: check.type || (check.definition?.http ? 'http' : check.definition?.tcp ? 'tcp' : ''),
    interval: check.interval ?? '',
    timeout: check.timeout ?? '',
    exposedPort: check.exposedPort ?? 0,
    definition: check.definition ?? {},
    createIndex: 0,
    modifyIndex: 0,
  }
}
