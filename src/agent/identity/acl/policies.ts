/** Reads and writes policies and roles. Rules are parsed before they are stored. Names are unique among policies, and among roles. */
import { randomUUID } from 'node:crypto'
import { MeshError } from '../../../lib/errors.ts'
import { builtinPolicies, partitionManagement } from '../../../mesh/acl/builtin-policies.ts'
import { isRoleName, isUuid, policyNameProblem } from '../../../mesh/acl/names.ts'
import type { AclPolicy, AclRole } from '../../../mesh/acl/records.ts'
import type { Logger } from '../../../lib/log.ts'
import { parseRules, type PolicyRules } from '../../../mesh/acl/rules.ts'
import { commit, putRecord, unchanged, type Proposal } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import type { Compare, Op, Store } from '../../state/store/store.ts'
import type { AclTables } from './acl-tables.ts'
import { contentHash, invalid, shownLinks, storedIdentities, storedLinks } from './grants.ts'
import { demandIndex } from '../../lib/demand-index.ts'

export interface PoliciesOptions {
  store: Store
  tables: Tables
  records: AclTables
  logger: Logger
}

type Kind = 'policy' | 'role'
type Named = Pick<AclPolicy, 'id' | 'name' | 'modifyIndex'>

const keyOf = { policy: keys.aclPolicy, role: keys.aclRole } as const

/** The error for an id of the wrong length, with Consul's text. */
export function badId(kind: string): MeshError {
  return invalid(`failed acl ${kind} lookup: index error: UUID must be 36 characters`)
}

export class Policies {
  readonly #options: PoliciesOptions

  constructor(options: PoliciesOptions) {
    this.#options = options
  }

  policy(id: string): Reading<AclPolicy | undefined> {
    if (id.length !== 36) throw badId('policy')
    return this.#options.records.policies.get(id)
  }

  policyNamed(name: string): Reading<AclPolicy | undefined> {
    return { ...this.#options.records.policies.list(), value: this.#options.records.policyNamed(name) }
  }

  /** Sorted by name. */
  policies(): Reading<AclPolicy[]> {
    return byName(this.#options.records.policies.list())
  }

  role(id: string): Reading<AclRole | undefined> {
    if (id.length !== 36) throw badId('role')
    const reading = this.#options.records.roles.get(id)
    return { ...reading, value: reading.value && this.#shown(reading.value) }
  }

  roleNamed(name: string): Reading<AclRole | undefined> {
    const found = this.#options.records.roleNamed(name)
    return { ...this.#options.records.roles.list(), value: found && this.#shown(found) }
  }

  roles(policy = ''): Reading<AclRole[]> {
    const reading = this.#options.records.roles.list()
    const linked = reading.value.filter(each => policy === '' || each.policies?.some(({ id }) => id === policy))
    return byName({ ...reading, value: linked.map(each => this.#shown(each)) })
  }

  async writePolicy(request: AclPolicy, cas?: number): Promise<AclPolicy> {
    const { name, description, rules, datacenters = [] } = request
    const builtin = this.#builtin(request.id)
    const problem = name === builtin?.name ? undefined : policyNameProblem(name)
    if (problem !== undefined) throw invalid(problem)
    if (builtin && datacenters.length > 0) throw invalid(`Changing the Datacenters of the ${builtin.name} policy is not permitted`)
    if (builtin && rules !== builtin.rules) throw invalid(`Changing the Rules for the builtin ${builtin.name} policy is not permitted`)
    const content = { name, description, rules, datacenters }
    const parsed = parseRules(rules)
    const id = await this.#write('policy', request, () => {
      demandIndex('policy', this.#current('policy', request.id.toLowerCase()), cas)
      if (!parsed.ok) throw new MeshError('invalid', parsed.problem, { detail: parsed.detail })
      this.#checkPartitions(parsed.rules)
      return { ...content, hash: contentHash(content) }
    })
    if (parsed.ok && parsed.ignored.length > 0) {
      this.#options.logger.warn({ policy: name, ignored: parsed.ignored }, 'parts of these ACL rules are unknown and have no effect')
    }
    return this.policy(id).value!
  }

  async writeRole(request: AclRole): Promise<AclRole> {
    const { name, description } = request
    if (name === '') throw invalid('Invalid Role: no Name is set')
    if (!isRoleName(name)) throw invalid("Invalid Role: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    const { records } = this.#options
    const id = await this.#write('role', request, () => {
      const find = { byId: (each: string) => records.policies.get(each).value, byName: (each: string) => records.policyNamed(each) }
      const policies = storedLinks('policy', request.policies, find)
      const content = { name, description, policies, ...storedIdentities(request, 'role') }
      return { ...content, hash: contentHash(content) }
    })
    return this.role(id).value!
  }

  /** Returns false if there is no such policy. */
  async deletePolicy(id: string, cas?: number): Promise<boolean> {
    if (id.length !== 36) throw badId('policy')
    const builtin = this.#builtin(id)
    if (builtin) throw invalid(`Delete operation not permitted on the builtin ${builtin.name} policy`)
    return this.#delete('policy', id, cas)
  }

  async deleteRole(id: string): Promise<boolean> {
    if (id.length !== 36) throw badId('role')
    return this.#delete('role', id)
  }

  #builtin(id: string): { name: string; rules: string } | undefined {
    const { records } = this.#options
    return (records === records.cluster ? builtinPolicies : [partitionManagement]).find(each => each.id === id)
  }

  #checkPartitions({ partitions = [] }: PolicyRules): void {
    const { records } = this.#options
    const other = partitions.find(({ name, prefix }) => prefix || name !== records.partition)
    if (records === records.cluster || !other) return
    const block = `partition${other.prefix ? '_prefix' : ''} ${JSON.stringify(other.name)}`
    throw invalid(`a policy of the partition ${records.partition} grants permissions only there; remove the block ${block}`)
  }

  #current(kind: Kind, id: string): Named | undefined {
    return this.#options.records[kind === 'policy' ? 'policies' : 'roles'].get(id).value
  }

  async #write(kind: Kind, { id: given, name }: Pick<AclPolicy, 'id' | 'name'>, make: () => object): Promise<string> {
    const { store, tables, records } = this.#options
    const title = kind === 'policy' ? 'Policy' : 'Role'
    const id = given.toLowerCase() || randomUUID()
    if (!isUuid(id)) throw invalid(`${title} ID invalid UUID`)
    return commit(store, tables, (): Proposal<string> => {
      const current = this.#current(kind, id)
      if (given !== '' && !current) throw invalid(`cannot find ${kind} ${given}`)
      const other = kind === 'policy' ? records.policyNamed(name) : records.roleNamed(name)
      if (other && other.id !== id) {
        throw invalid(
          `Invalid ${title}: A ${given === '' ? title : kind} with ${given === '' ? 'Name' : 'name'} ${JSON.stringify(name)} already exists`,
        )
      }
      const key = keyOf[kind](id)
      const [nameKey, nameBefore] = [keys.aclName(kind, name), current && keys.aclName(kind, current.name)]
      const ops: Op[] = [putRecord(key, { id, ...make() })]
      const compare: Compare[] = [unchanged(key, current)]
      if (nameKey !== nameBefore) {
        ops.push(putRecord(nameKey, { id }))
        compare.push({ key: nameKey, modRevision: 0 })
        if (nameBefore !== undefined) ops.push({ op: 'delete', key: nameBefore })
      }
      return { result: id, ops, compare }
    })
  }

  #delete(kind: Kind, id: string, cas?: number): Promise<boolean> {
    const { store, tables } = this.#options
    return commit(store, tables, (): Proposal<boolean> => {
      const current = this.#current(kind, id)
      if (!current) return { result: false }
      demandIndex(kind, current, cas)
      const key = keyOf[kind](id)
      const ops: Op[] = [key, keys.aclName(kind, current.name)].map(each => ({ op: 'delete', key: each }))
      return { result: true, ops, compare: [unchanged(key, current)] }
    })
  }

  #shown(role: AclRole): AclRole {
    return { ...role, policies: shownLinks(role.policies, id => this.#options.records.policies.get(id).value) }
  }
}

function byName<T extends { name: string }>(reading: Reading<T[]>): Reading<T[]> {
  return { ...reading, value: reading.value.sort((a, b) => (a.name < b.name ? -1 : 1)) }
}
