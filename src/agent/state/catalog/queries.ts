/**
 * Prepared queries: stored, found by id, name or template, and executed on the in-memory catalog. A query without local results tries its
 * failover targets in order, and one that names a sameness group tries the members. A service of a peer or another partition is visible
 * only if it is exported to this partition.
 */
import { randomUUID } from 'node:crypto'
import { parseDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import { shuffled } from '../../../lib/shuffled.ts'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import { type GroupLookup, PreparedQuery, type QueryTarget } from '../../../mesh/catalog/prepared-query.ts'
import { checkTemplate, renderTemplate } from '../../../mesh/catalog/query-template.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { Compare, Op, Store } from '../store/store.ts'
import { commit, putRecord, unchanged, type Proposal } from './commit.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'
import { partitionProblem } from '../../../mesh/config/entry-partition.ts'
import { otherPartition } from '../../../mesh/names/partition-name.ts'
import { names } from '../../../mesh/snapshot/snapshot.ts'
import { asExported } from './partition-exports.ts'
import { type GroupMember, membersOfGroup, silentLast } from '../../../mesh/config/sameness-group.ts'
import type { Reading } from './tables/topics.ts'
import { readTogether } from './tables/read-set.ts'

export interface Execution {
  query: PreparedQuery
  nodes: CheckServiceNode[]
  /** Where the nodes are: the local datacenter, or a peer. */
  datacenter: string
  peerName: string
  /** Partition of the nodes, if it is not the local one. */
  partition?: string
  /** Number of targets that were tried. */
  failovers: number
}

export interface ExecutionOptions {
  /** Return mesh endpoints instead of instances. */
  connect?: boolean
  /** Maximum number of nodes; 0 for all. */
  limit?: number
  /** Filters what the caller may see. A target whose instances are all hidden counts as empty. */
  visible?: (nodes: CheckServiceNode[]) => CheckServiceNode[]
  /** Name of a node whose instances are sorted first. */
  near?: string
  /** Identifies the peers that a sameness group tries last. */
  isSilent?: ((peer: string) => boolean) | undefined
}

interface Names {
  /** Queries that are not templates, by lower-case name. */
  plain: ReadonlyMap<string, PreparedQuery>
  /** Templates, longest name prefix first. */
  templates: readonly PreparedQuery[]
}

/** Maximum number of prepared queries. It is limited because templates are searched one by one. */
const maxQueries = 10_000
const idLength = 36

export class Queries {
  readonly #store: Store
  readonly #tables: Tables
  readonly #datacenter: string
  /** Cached lookup by name, with the index of the queries from which it was built. */
  #names: (Names & { index: number }) | undefined

  constructor(options: { store: Store; tables: Tables; datacenter: string }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#datacenter = options.datacenter
  }

  async create(query: PreparedQuery): Promise<string> {
    const id = randomUUID()
    if (this.#tables.preparedQueries().value.length >= maxQueries) {
      throw new MeshError('unavailable', `there are ${maxQueries} prepared queries already; delete some, or use a template`)
    }
    await this.#put({ ...query, id }, () => undefined)
    return id
  }

  async update(query: PreparedQuery): Promise<void> {
    await this.#put(query, () => this.#known(query.id))
  }

  async delete(id: string): Promise<void> {
    await commit(this.#store, this.#tables, (): Proposal<void> => {
      const current = this.#known(id)
      const ops = keys.ofQuery(current).map((key): Op => ({ op: 'delete', key }))
      return { result: undefined, ops, compare: [unchanged(keys.query(current.id), current)] }
    })
  }

  /** Finds a query by id, then by name, then by the template with the longest matching prefix. */
  resolve(idOrName: string): PreparedQuery | undefined {
    if (idOrName.length === idLength) {
      const byId = this.#tables.preparedQuery(idOrName).value
      if (byId) return byId.template.type === '' ? byId : renderTemplate(byId, byId.name)
    }
    return queryNamed(idOrName, this.#byName())
  }

  /** Returns the lookup by name. It is rebuilt only after a change, because DNS clients may ask for names at any rate. */
  #byName(): Names {
    const index = this.#tables.indexOf(['query'])
    if (this.#names?.index === index) return this.#names
    this.#names = { index, ...namesOf(this.#tables.preparedQueries().value) }
    return this.#names
  }

  /** Executes the query of a name or id, or a lookup in a sameness group. Returns undefined if there is no such query or group. */
  answer(
    asked: string | GroupLookup,
    visibleTo?: (secretId: string) => ExecutionOptions['visible'],
    isSilent?: ExecutionOptions['isSilent'],
  ):
    | {
        service: string
        nodes: CheckServiceNode[]
        datacenter: string
        peerName: string
        partition?: string | undefined
        ttl: string
        isShuffled: boolean
      }
    | undefined {
    const query = typeof asked === 'string' ? this.resolve(asked) : this.#queryFor(asked)
    if (!query) return undefined
    const { nodes, datacenter, peerName, partition } = this.execute(query, { visible: visibleTo?.(query.token), isSilent })
    return {
      service: query.service.service,
      nodes,
      datacenter,
      peerName,
      ...(partition && { partition }),
      ttl: query.dns.ttl,
      isShuffled: query.service.near === '',
    }
  }

  execute(query: PreparedQuery, options: ExecutionOptions = {}): Execution {
    const { service } = query
    const connect = options.connect ?? service.connect
    const isNear = ({ node }: CheckServiceNode) => isSameName(node.node, options.near ?? '')
    const ordered = (nodes: CheckServiceNode[]) =>
      options.near ? [...nodes.filter(isNear), ...nodes.filter(each => !isNear(each))] : nodes
    const placed = (nodes: CheckServiceNode[], peerName: string, failovers: number): Execution => ({
      query,
      nodes: options.limit ? ordered(nodes).slice(0, options.limit) : ordered(nodes),
      datacenter: peerName === '' ? this.#datacenter : '',
      peerName,
      failovers,
    })
    const { visible = all => all, isSilent } = options
    const listed = placesOf(query, this.#tables, this.#datacenter).value
    const places = service.samenessGroup !== '' && isSilent ? silentLast(listed, isSilent) : listed
    for (const [failovers, { peer = '', partition }] of places.entries()) {
      const found = partition ? this.#findExported(query, partition, connect, visible) : visible(this.#find(query, peer, connect))
      if (found.length > 0) return { ...placed(found, peer, failovers), ...(partition && { partition }) }
    }
    return placed([], service.peer, Math.max(0, places.length - 1))
  }

  /** A missing group has no result, so that a client agent caches none. */
  #queryFor({ group, service, tag, onlyPassing }: GroupLookup): PreparedQuery | undefined {
    if (!this.#tables.configEntry('sameness-group', group).value) return undefined
    return PreparedQuery.parse({ service: { service, samenessGroup: group, tags: tag === '' ? null : [tag], onlyPassing } })
  }

  #find(query: PreparedQuery, peer: string, connect: boolean): CheckServiceNode[] {
    const { service } = query
    const all = connect ? this.#tables.connectInstances(service.service, peer) : this.#tables.instances(service.service, peer)
    const nodes = chosenBy(query, all.value)
    return service.near === '' ? shuffled(nodes) : nodes
  }

  #findExported(
    query: PreparedQuery,
    partition: string,
    connect: boolean,
    visible: NonNullable<ExecutionOptions['visible']>,
  ): CheckServiceNode[] {
    const { service, near } = query.service
    const foreign = this.#tables.foreign(partition)
    if (!foreign.exports(service).value) return []
    const nodes = chosenBy(query, (connect ? foreign.connectInstances(service) : foreign.instances(service)).value).map(asExported)
    // This partition's ACL rules do not name these instances, so they are authorized like a peer's instances: all or none.
    const imported = nodes.map(each => ({ ...each, service: { ...each.service, peerName: names.partitionSource(partition) } }))
    if (visible(imported).length === 0) return []
    return near === '' ? shuffled(nodes) : nodes
  }

  #known(id: string): PreparedQuery {
    if (id.length !== idLength) throw badId()
    const query = this.#tables.preparedQuery(id).value
    if (!query) throw new MeshError('invalid', `Cannot modify non-existent prepared query: '${id}'`)
    return query
  }

  async #put(query: PreparedQuery, before: () => PreparedQuery | undefined): Promise<void> {
    checkQuery(query)
    await commit(this.#store, this.#tables, (): Proposal<void> => {
      const current = before()
      const compare: Compare[] = [
        unchanged(keys.query(query.id), current),
        ...this.#checkSession(query),
        ...this.#checkGroup(query),
        ...this.#checkName(query, current),
      ]
      const kept = new Set(keys.ofQuery(query))
      const gone = current ? keys.ofQuery(current).filter(key => !kept.has(key)) : []
      const named = [...kept].filter(key => key !== keys.query(query.id) && !(current && keys.ofQuery(current).includes(key)))
      const ops: Op[] = [
        putRecord(keys.query(query.id), query),
        ...named.map(key => putRecord(key, { id: query.id })),
        ...gone.map((key): Op => ({ op: 'delete', key })),
      ]
      return { result: undefined, ops, compare: [...compare, ...named.map((key): Compare => ({ key, modRevision: 0 }))] }
    })
  }

  #checkSession(query: PreparedQuery): Compare[] {
    if (query.session === '') return []
    const session = this.#tables.session(query.session).value
    if (!session) throw failed(`invalid session ${JSON.stringify(query.session)}`)
    return [unchanged(keys.session(session.id), session)]
  }

  #checkGroup({ service: { samenessGroup: name, partition }, template }: PreparedQuery): Compare[] {
    if (name === '') return []
    if (otherPartition(partition, this.#tables.partitionName))
      throw refuse(`SamenessGroup cannot name a group of another partition; create the query in the partition ${partition}`)
    // A template may derive the group from the requested name.
    if (template.type !== '' && name.includes('${')) return []
    const group = this.#tables.configEntry('sameness-group', name).value
    if (!group) throw refuse(`there is no sameness-group ${JSON.stringify(name)}; write that entry first`)
    return [unchanged(keys.configEntry('sameness-group', name), group)]
  }

  #checkName(query: PreparedQuery, current: PreparedQuery | undefined): Compare[] {
    const template = query.template.type !== ''
    const problem = checkTemplate(query)
    if (problem !== undefined) throw failed(`failed compiling template: ${problem}`)
    if (query.name === '' && !template) return []
    if (this.#tables.preparedQuery(query.name).value) throw failed(`name '${query.name}' aliases an existing query ID`)
    const name = query.name.toLowerCase()
    const other = this.#tables
      .preparedQueries()
      .value.find(each => each.id !== current?.id && (each.template.type !== '') === template && each.name.toLowerCase() === name)
    if (!other) return []
    throw failed(
      template ? `query template with prefix '${query.name}' already exists` : `name '${query.name}' aliases an existing query name`,
    )
  }
}

function namesOf(all: readonly PreparedQuery[]): Names {
  const plain = all.filter(each => each.template.type === '' && each.name !== '')
  const templates = all.filter(each => each.template.type !== '').sort((a, b) => b.name.length - a.name.length)
  return { plain: new Map(plain.map(each => [each.name.toLowerCase(), each])), templates }
}

function queryNamed(asked: string, { plain, templates }: Names): PreparedQuery | undefined {
  const name = asked.toLowerCase()
  const own = plain.get(name)
  if (own) return own
  const best = templates.find(each => name.startsWith(each.name.toLowerCase()))
  return best && renderTemplate(best, asked)
}

/** Finds a query by id or name in `all`, in the same way as `Queries.resolve`. */
export function findQuery(all: readonly PreparedQuery[], idOrName: string): PreparedQuery | undefined {
  const byId = all.find(({ id }) => id === idOrName)
  if (byId) return byId.template.type === '' ? byId : renderTemplate(byId, byId.name)
  return queryNamed(idOrName, namesOf(all))
}

/** Filters the instances of a query's service by the query's health, metadata and tag conditions. */
export function chosenBy({ service }: PreparedQuery, instances: readonly CheckServiceNode[]): CheckServiceNode[] {
  const ignored = new Set(service.ignoreCheckIds ?? [])
  return instances.filter(
    instance =>
      isUsable(instance.checks, service.onlyPassing, ignored) &&
      hasMeta(instance.node.meta, service.nodeMeta) &&
      hasMeta(instance.service.meta, service.serviceMeta) &&
      hasTags(instance.service.tags, service.tags ?? []),
  )
}

/** Returns the places in which a query looks for instances, in order. `partition` is set only for another partition. */
export function placesOf(
  query: PreparedQuery,
  tables: Pick<Tables, 'configEntry' | 'partitionName'>,
  datacenter: string,
): Reading<readonly GroupMember[]> {
  const { service } = query
  const own = tables.partitionName
  return readTogether(reads =>
    service.samenessGroup === ''
      ? [service, ...failoverTargets(query, datacenter)].map(({ peer, partition }) => ({ peer, partition: otherPartition(partition, own) }))
      : membersOfGroup(reads.read(tables.configEntry('sameness-group', service.samenessGroup)), own),
  )
}

/** Returns the targets that a query tries, in order, if it finds nothing. Other datacenters are left out: peers are not datacenters. */
function failoverTargets({ service }: PreparedQuery, own: string): QueryTarget[] {
  const { targets, datacenters } = service.failover
  const all = targets ?? (datacenters ?? []).map((datacenter): QueryTarget => ({ peer: '', datacenter }))
  return all.filter(target => target.peer !== '' || (target.datacenter.toLowerCase() || (target.partition && own)) === own)
}

export function badId(): MeshError {
  return new MeshError('invalid', 'failed prepared query lookup: index error: UUID must be 36 characters')
}

function failed(what: string): MeshError {
  return new MeshError('invalid', `raft apply failed: ${what}`)
}

function refuse(what: string): MeshError {
  return new MeshError('invalid', `Invalid prepared query: ${what}`)
}

/** Validates a query by itself, with Consul's error texts. */
function checkQuery(query: PreparedQuery): void {
  const { service, dns } = query
  if (service.service === '') throw refuse('Must provide a Service name to query')
  const { nearestN, datacenters, targets } = service.failover
  if (service.samenessGroup !== '' && (service.peer !== '' || nearestN !== 0 || datacenters?.length || targets?.length))
    throw refuse('SamenessGroup cannot be set with Failover or Peer; list the peers as members of the group')
  if (nearestN < 0) throw refuse(`Bad NearestN '${nearestN}', must be >= 0`)
  if ((targets ?? []).length > 0 && (nearestN !== 0 || (datacenters ?? []).length > 0)) {
    throw refuse('Targets cannot be populated with NearestN or Datacenters')
  }
  const own =
    query.service.peer && query.service.partition ? 'Peer cannot be set with Partition' : partitionProblem(query.service.partition)
  if (own !== undefined) throw refuse(own)
  for (const [i, { peer, partition }] of (targets ?? []).entries()) {
    const problem = peer && partition ? 'Peer cannot be set with Partition' : partitionProblem(partition)
    if (problem !== undefined) throw refuse(`Targets[${i}]: ${problem}`)
  }
  if (dns.ttl === '') return
  const ttl = parseDuration(dns.ttl)
  if (ttl === undefined) throw refuse(`Bad DNS TTL '${dns.ttl}': time: invalid duration ${JSON.stringify(dns.ttl)}`)
  if (ttl < 0) throw refuse(`DNS TTL '${dns.ttl}', must be >=0`)
}

/** Critical instances are never returned; those with warnings are, unless only passing ones are requested. */
function isUsable(checks: readonly HealthCheck[], onlyPassing: boolean, ignored: ReadonlySet<string>): boolean {
  return checks.every(({ checkId, status }) => ignored.has(checkId) || status === 'passing' || (status === 'warning' && !onlyPassing))
}

function hasMeta(meta: Record<string, string> | null, wanted: Record<string, string> | null): boolean {
  return Object.entries(wanted ?? {}).every(([key, value]) => meta !== null && Object.hasOwn(meta, key) && meta[key] === value)
}

/** True if all tags match; a tag that starts with `!` must be absent. */
function hasTags(tags: readonly string[], wanted: readonly string[]): boolean {
  const have = new Set(tags.map(tag => tag.toLowerCase()))
  return wanted.every(tag => (tag.startsWith('!') ? !have.has(tag.slice(1).toLowerCase()) : have.has(tag.toLowerCase())))
}
