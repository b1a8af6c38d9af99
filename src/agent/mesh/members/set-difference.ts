/**
 * Compares a node's reported services and checks with the catalog. A node's certificate authorizes only the node itself. Registering or
 * changing a service is authorized by the ACL token that was sent with that service. An unchanged record is recognized by a digest, without
 * comparing its contents.
 */
import { hash } from 'node:crypto'
import { MeshError } from '../../../lib/errors.ts'
import { isGranted, refusalOf, type Permission } from '../../../mesh/acl/permission.ts'
import { checkPermissions, servicePermissions } from '../../../mesh/acl/service-permissions.ts'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { NodeSet, NodeSetReply } from '../../../wire/cluster/node-link.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { Catalog, RegisterRequest } from '../../state/catalog/catalog.ts'
import { livenessCheck, livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { isText } from './node-names.ts'

export interface SetDifferenceOptions {
  tables: Tables
  catalog: Pick<Catalog, 'isRegistered'>
  resolver: Resolver
}

export interface NodeChange {
  register: RegisterRequest[]
  deregister: { node: string; serviceId?: string; checkId?: string }[]
}

type Refusals = Pick<NodeSetReply, 'refused'> & { denied: string[] }

/** The outcome for one service. `kept` means that its change is refused, and the catalog retains the earlier version. */
type Outcome = 'same' | 'changed' | 'kept' | 'refused'

/** The service id of a server's own instance, which distinguishes servers from other nodes. */
const serverId = 'consul'
const notText = 'its id has unprintable characters; give it another one'
const maxServiceLength = 256 * 1024

export class SetDifference {
  readonly #options: SetDifferenceOptions
  /** For each catalog record, a digest of the service or check as the node last reported it. */
  readonly #given = new WeakMap<object, string>()

  constructor(options: SetDifferenceOptions) {
    this.#options = options
  }

  /** Returns the catalog changes for a set. `node` is the registration of the node itself, with the id of its certificate. */
  of(set: Pick<NodeSet, 'services' | 'checks' | 'checkTokens'>, node: RegisterRequest): NodeChange & Refusals {
    const { tables, catalog } = this.#options
    const name = node.node
    const { refused, denied }: Refusals = { refused: {}, denied: [] }
    const register: RegisterRequest[] = []
    const about = { ...node, check: livenessCheck(true) }
    if (!catalog.isRegistered(about)) register.push(about)
    // Records that another node left under this name do not count as already authorized.
    const isOwn = tables.node(name).value?.id === node.id

    const outcomes = new Map<string, Outcome>([['', 'same']])
    const changed = new Map<string, { service: NodeService; checks: HealthCheck[] }>()
    for (const { service: given, token } of set.services) {
      const current = isOwn ? tables.serviceOf(name, given.id) : undefined
      const service = given.enableTagOverride && current ? { ...given, tags: current.tags } : given
      if (outcomes.has(given.id)) {
        refused[given.id] = 'each service needs an id of its own'
        continue
      }
      const judged = this.#judge(service, current, token, node)
      if (judged === 'changed') changed.set(given.id, { service, checks: [] })
      if (typeof judged === 'object') refused[given.id] = judged.problem
      if (typeof judged === 'object' && judged.isDenied) denied.push(given.id)
      const isKept = current?.service === service.service
      outcomes.set(given.id, typeof judged !== 'object' ? judged : isKept ? 'kept' : 'refused')
    }

    const checkTokens = new Map(set.checkTokens?.map(({ checkId, token }) => [checkId, token]))
    const taken = new Set([livenessId])
    const changedChecks: HealthCheck[] = []
    for (const given of set.checks) {
      const { checkId, serviceId } = given
      if (taken.has(checkId)) continue
      if (!isText(checkId)) {
        refused[checkId] = notText
        continue
      }
      const outcome = outcomes.get(serviceId) ?? 'refused'
      if (outcome === 'refused') {
        refused[checkId] ??= `its service ${JSON.stringify(serviceId)} is not registered`
        continue
      }
      const token = checkTokens.get(checkId)
      if (token !== undefined && !(isOwn && tables.checkOf(name, checkId)?.serviceId === serviceId)) {
        const service = changed.get(serviceId)?.service ?? tables.serviceOf(name, serviceId)
        const problem = this.#denialOf(checkPermissions(name, service?.service), token, name)
        if (problem !== undefined) {
          refused[checkId] = problem
          denied.push(checkId)
          continue
        }
      }
      taken.add(checkId)
      const check = given.node === name ? given : { ...given, node: name }
      if (outcome === 'changed') changed.get(serviceId)!.checks.push(check)
      else if (!this.#isSame(isOwn ? tables.checkOf(name, checkId) : undefined, check, () => ({ ...node, check })))
        changedChecks.push(check)
    }
    for (const each of changed.values()) register.push({ ...node, ...each })
    if (changedChecks.length > 0) register.push({ ...node, checks: changedChecks })
    return { register, deregister: this.#gone(name, outcomes, taken), refused, denied }
  }

  /** Call this once a change is written. It caches the digests, so that later reports are compared quickly. */
  written({ register }: NodeChange): void {
    const { tables } = this.#options
    for (const { node, service, checks = [] } of register) {
      if (service) this.#remember(tables.serviceOf(node, service.id!), service)
      for (const check of checks) this.#remember(tables.checkOf(node, check.checkId!), check)
    }
  }

  /**
   * Returns the deregistrations for catalog records that the node no longer has. Checks are listed one by one, because a service may have
   * very many.
   */
  #gone(node: string, outcomes: ReadonlyMap<string, Outcome>, taken: ReadonlySet<string>): NodeChange['deregister'] {
    const { tables } = this.#options
    const isGone = (serviceId: string) => (outcomes.get(serviceId) ?? 'refused') === 'refused'
    const checks = tables.checksOfNode(node).value.filter(({ checkId }) => !taken.has(checkId))
    const services = (tables.nodeServices(node).value?.services ?? []).filter(({ id }) => isGone(id))
    return [...checks.map(({ checkId }) => ({ node, checkId })), ...services.map(({ id }) => ({ node, serviceId: id }))]
  }

  /** Validates and authorizes one service. An unchanged service needs no permission, so that revoking its token does not remove it. */
  #judge(
    service: NodeService,
    current: NodeService | undefined,
    token: string,
    node: RegisterRequest,
  ): 'same' | 'changed' | { problem: string; isDenied?: boolean } {
    try {
      if (this.#isSame(current, service, () => ({ ...node, service }))) return 'same'
    } catch (error) {
      if (error instanceof MeshError) return { problem: error.message }
      throw error
    }
    if (!isText(service.id)) return { problem: notText }
    if (service.id === serverId)
      return { problem: `the id ${JSON.stringify(serverId)} is reserved for servers; give the service another one` }
    if (JSON.stringify(service).length > maxServiceLength) {
      return { problem: `its registration is longer than ${maxServiceLength} characters; shorten it` }
    }
    const problem = this.#denialOf(servicePermissions(service), token, node.node)
    return problem === undefined ? 'changed' : { problem, isDenied: true }
  }

  #denialOf(needed: readonly Permission[], token: string, node: string): string | undefined {
    const { resolver } = this.#options
    const { mode } = resolver
    if (mode === 'off') return undefined
    const found = resolver.resolve(token)
    const isKnown = !(found instanceof MeshError)
    const missing = isKnown ? needed.filter(each => !isGranted(found.authorizer, each)) : []
    if (isKnown && missing.length === 0) return undefined
    const asking = { accessorId: isKnown ? found.accessorId : '', from: `node ${node}`, request: 'registration' }
    resolver.noteDenied(asking, missing, mode === 'enforce')
    if (mode !== 'enforce') return undefined
    return isKnown ? refusalOf(found.accessorId, missing[0]!).message : found.message
  }

  #isSame(current: object | undefined, given: object, request: () => RegisterRequest): boolean {
    const digest = current && digestOf(given)
    if (digest !== undefined && this.#given.get(current!) === digest) return true
    // Call `isRegistered` even for a new record, because it throws for an invalid registration.
    if (!this.#options.catalog.isRegistered(request()) || digest === undefined) return false
    this.#given.set(current!, digest)
    return true
  }

  #remember(current: object | undefined, given: object): void {
    if (current) this.#given.set(current, digestOf(given))
  }
}

function digestOf(given: object): string {
  return hash('sha1', JSON.stringify(given), 'base64')
}
