/**
 * The services and checks that THIS agent runs. They are written to the store and the catalog before a call returns. The catalog's records
 * of this node are derived from them, never the reverse.
 */
import { healthCheckOf } from '../../../checks/health-check.ts'
import { probeTlsApp } from '../../../checks/on-demand.ts'
import type { Outcome } from '../../../checks/poll.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import {
  nodeMaintenanceId,
  serviceMaintenancePrefix,
  type CheckDefinition,
  type CheckStatus,
  type HealthCheck,
  withState,
} from '../../../mesh/catalog/check.ts'
import { registeredUrl } from '../../../mesh/catalog/managed-service.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import {
  checkCheck,
  checkNodeService,
  checkServiceDefinition,
  definedChecks,
  isCheckStatus,
  nodeServiceOf,
  serviceCheckId,
  type ScriptSource,
} from '../../../mesh/catalog/registration.ts'
import { hostService, isManaged, managedCheckName } from '../../../mesh/catalog/single-host.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { isSameName, sidecarId, sidecarSuffix } from '../../../mesh/names/service-name.ts'
import type { NodeService, ServiceDefinition } from '../../../mesh/catalog/service.ts'
import type { Store } from '../../state/store/store.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { keys } from '../../state/catalog/keys.ts'
import { catalogRecords, unknownTo, type Known } from './catalog-records.ts'
import { CatalogSync } from './catalog-sync.ts'
import type { OutputRule } from '../../../checks/check-set.ts'
import { LocalChecks, unknownCheck, type ProgramSource } from './local-checks.ts'
import { formerNodes } from './local-node.ts'
import { LocalRecords, type StoredCheck, type StoredLocal } from './local-records.ts'
import { readBackup, type AgentBackup } from './agent-backup.ts'
import type { ApiPrograms } from './script-proofs.ts'
import { SidecarPorts, type PortHistory } from './sidecar-ports.ts'
import { atCurrentAddress, expandSidecar, isSidecarOf, type Sidecar } from '../../../mesh/catalog/sidecar-service.ts'
import { livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { RegistrationTokens } from './registration-tokens.ts'
import { ExposedChecks } from './exposed-checks.ts'

export interface LocalAgentOptions {
  store: Store
  tables: Tables
  catalog: Pick<Catalog, 'register' | 'change' | 'deregister'>
  node: Node
  /** Id of the data directory. */
  data?: string
  /**
   * True if the data come from a release that stored no local records. The agent must then adopt the catalog's services and checks of this
   * node, instead of removing them.
   */
  trustsCatalog?: boolean
  /** The other servers that have nodes in the same catalog. Absent for a single server. */
  others?: { isAlive(nodeId: string): boolean }
  clock: Clock
  logger: Logger
  sidecarPorts: { min: number; max: number }
  exposePorts?: { min: number; max: number }
  portHistory?: PortHistory
  /** Port and meta of this server's `consul` service instance. */
  serverService?: { port: number; meta: Record<string, string> }
  /** How long a change of only a check's output is deferred. Default: 5 minutes. */
  checkUpdateIntervalMs?: number
  /** Support for script checks from the API. If it is absent, the API refuses them. */
  apiPrograms?: ApiPrograms
  tokens?: RegistrationTokens
}

export interface RegisterOptions {
  /** Removes checks of the service that the definition does not name. */
  replaceExistingChecks?: boolean
  /** Ports that a new sidecar must not be given. */
  busyPorts?: readonly number[]
  /** Called with the ids of the service's earlier checks that remain although the definition omits them. */
  onLeftChecks?: (ids: string[]) => void
  scripts?: ScriptSource
  /** The token of the request. A token in the definition overrides it. */
  token?: string
  /**
   * Authorizes the change, and throws to refuse it. Called right before the change, because other requests may have taken its ids
   * meanwhile.
   */
  authorize?: () => void
  /** Called for the service and for its sidecar, with defaults applied. Returns the version to store, or throws to refuse. */
  confine?: (instance: Sidecar) => Sidecar
}

/** A service with its checks, or only checks. */
interface Added {
  service?: NodeService
  checks: readonly StoredCheck[]
}

interface LocalChange {
  /** Services and checks to add. A service must come before its sidecar, whose checks depend on those of the service. */
  added?: readonly Added[]
  removed?: { services?: readonly string[]; checks?: readonly string[] }
  scripts?: ScriptSource
  authorize?: (() => void) | undefined
}

/** Interval of the catalog sync and of removing overdue services. */
const repairIntervalMs = 60_000
const reapIntervalMs = 30_000
const storeAgainMs = 5000

export class LocalAgent {
  readonly #options: LocalAgentOptions
  readonly #node: string
  readonly #records: LocalRecords
  readonly #services = new Map<string, NodeService>()
  readonly #checks: LocalChecks
  /** One lock per service, so that its registration and deregistration never overlap. */
  readonly #locks = new KeyedMutex()
  readonly #ports: SidecarPorts
  readonly #exposed: ExposedChecks
  readonly #catalogSync: CatalogSync
  readonly #timers = new Map<string, Timer>()
  #closed = false

  constructor(options: LocalAgentOptions) {
    this.#options = options
    this.#node = options.node.node
    this.#ports = new SidecarPorts(options.sidecarPorts, this.#services, options.portHistory)
    this.#records = new LocalRecords(options.store, this.#node)
    this.#checks = new LocalChecks({
      ...options,
      records: this.#records,
      node: this.#node,
      updateIntervalMs: options.checkUpdateIntervalMs ?? 300_000,
      keepsReports: options.others !== undefined,
      reroute: (check, definition) => this.#exposed.reroute(check, definition),
      hasService: id => this.#services.has(id),
      onDemand: check => this.#onDemand(check),
      proofs: options.apiPrograms?.proofs,
    })
    this.#exposed = new ExposedChecks({ ...options, services: this.#services, checks: this.#checks, ports: options.exposePorts })
    this.#catalogSync = new CatalogSync({
      ...options,
      services: this.#services,
      checks: this.#checks,
      locked: (id, work) => this.#locked(id, work),
    })
  }

  /** Registers this agent's node and everything that was registered before a restart, and starts the checks. */
  async start(): Promise<void> {
    const { tables, node, trustsCatalog = false } = this.#options
    const former = formerNodes(tables, node, trustsCatalog)
    this.#load(await this.#records.load(), former)
    if (trustsCatalog) await this.#adopt(this.#fromCatalog(former), former)
    await this.#settle(former)
    for (const id of this.#checks.all().keys()) this.#checks.run(id)
    this.#every('repair', repairIntervalMs, () => this.repair())
    this.#every('reap', reapIntervalMs, () => this.#reap())
  }

  /**
   * Reads the saved agent's services and checks from a backup, and refuses malformed records. Call the returned function after the restore.
   * If the backup is of this agent's own data directory, the current services stay; otherwise those of the backup are added.
   */
  prepareRestore(saved: Iterable<{ key: string; value: Uint8Array }>): () => Promise<void> {
    const backup = readBackup(saved, this.#node)
    return () => this.#restored(backup)
  }

  async #restored({ data, node: saved = '', local, tokens }: AgentBackup): Promise<void> {
    const { tables, node, others } = this.#options
    // If the backup is of another live server, that server still runs its services, so they are not adopted.
    const isOfOther = saved !== node.id && others?.isAlive(saved) === true
    const former = [
      ...formerNodes(tables, node, !others),
      ...(others && !isOfOther ? formerNodes(tables, { ...node, id: saved }, false) : []),
    ]
    const isOwn = data === undefined ? this.#services.size > 0 && tables.node(node.node).value?.id === node.id : data === this.#options.data
    // `up --dns` registers `host` without ports, which must not hide the ports of the backup.
    const host = this.service(sidecarId(hostService))
    const isReplaced = !isOwn && !isOfOther && local?.services.some(each => each.id === host?.id) === true
    if (isReplaced && isManaged(host) && !host!.proxy.upstreams?.length) await this.deregisterService(hostService)
    for (const service of isOwn || isOfOther ? [] : (local?.services ?? []))
      if (!this.#services.has(service.id)) await this.tokens?.keep([[service, tokens.get(service.id) ?? '']])
    const added = isOwn || isOfOther ? [] : await this.#adopt(local ?? this.#fromCatalog(former), former)
    await this.#settle(former)
    for (const id of added) this.#checks.run(id)
    this.#checks.warnOfIdlePrograms()
  }

  /** Updates the catalog, then removes the former names of this node once its services are registered under the current one. */
  async #settle(former: readonly string[]): Promise<void> {
    await this.repair()
    await this.#catalogSync.removeForeign()
    for (const name of former) {
      await this.#options.catalog.deregister({ node: name })
      this.#options.logger.info({ node: this.#node, before: name }, 'this node was renamed; its services were moved to the new name')
    }
  }

  /** Removes the node of a former agent with everything on it; false if it does not exist. */
  async removeNode(name: string): Promise<boolean> {
    const { tables, catalog, logger } = this.#options
    if (isSameName(name, this.#node) || !tables.checkOf(name, livenessId)) return false
    await catalog.deregister({ node: name })
    logger.info({ node: name }, 'node removed')
    return true
  }

  async registerService(definition: ServiceDefinition, options: RegisterOptions = {}): Promise<void> {
    const { replaceExistingChecks: replace = false, scripts = this.#apiScripts, authorize, confine = each => each } = options
    const problem = checkServiceDefinition(definition, scripts)
    if (problem !== undefined) throw new MeshError('bad-request', problem)
    const service = withTaggedAddresses(nodeServiceOf(definition))
    await this.#locked(service.id, async () => {
      try {
        const sidecar = expandSidecar(definition, service, {
          nodeAddress: this.#options.node.address,
          port: () => this.#ports.reserve(sidecarId(service.id), options.busyPorts),
        })
        const wrong = sidecar && checkNodeService(sidecar.service)
        if (wrong !== undefined) throw new MeshError('bad-request', `Failed Validation: ${wrong}`)
        const added = [confine({ service, checks: definedChecks(definition) })]
        if (sidecar) added.push(confine({ ...sidecar, service: withTaggedAddresses(sidecar.service) }))
        const token = definition.token || options.token || ''
        const ofSidecar = sidecar ? [[sidecar.service, definition.connect?.sidecarService?.token || token] as const] : []
        await this.tokens?.keep([[service, token], ...ofSidecar])
        const left = await this.#addServices(added, replace, { scripts, authorize })
        this.#options.logger.debug({ service: service.id, sidecar: sidecar?.service.id }, 'service registered')
        options.onLeftChecks?.(left)
      } finally {
        this.#ports.release(sidecarId(service.id))
      }
    })
  }

  /** Removes a service with its checks and its sidecar. */
  async deregisterService(id: string): Promise<void> {
    await this.#locked(id, async () => {
      const [service, sidecar] = [this.#services.get(id), this.#services.get(sidecarId(id))]
      if (!service) throw unknownService(id)
      const removed = sidecar && isSidecarOf(sidecar, service) ? [service, sidecar] : [service]
      await this.#write({ removed: { services: removed.map(each => each.id) } })
      for (const each of removed) this.#exposed.wanted.delete(each.id)
      await this.tokens?.remove(removed)
      this.#options.logger.debug({ service: id }, 'service deregistered')
    })
  }

  async registerCheck(definition: CheckDefinition, options: Pick<RegisterOptions, 'scripts' | 'authorize'> = {}): Promise<void> {
    const { scripts = this.#apiScripts, authorize } = options
    const refuse = (text: string) => new MeshError('bad-request', text)
    if (!definition.name) throw refuse('Missing check name')
    if (definition.status && !isCheckStatus(definition.status)) throw refuse('Bad check status')
    const problem = checkCheck(definition, scripts)
    if (problem !== undefined) throw refuse(`Invalid check: ${problem}`)
    const { name, serviceId } = definition
    await this.#locked(serviceId ?? '', async () => {
      const service = serviceId ? this.#services.get(serviceId) : undefined
      if (serviceId && !service) throw new MeshError('not-found', `ServiceID ${JSON.stringify(serviceId)} does not exist`)
      const check = healthCheckOf(definition, { node: this.#node, checkId: definition.id || name, name, service }, false)
      await this.#write({ added: [{ checks: await this.#withFirstResults([{ check, definition }], scripts) }], scripts, authorize })
      this.#options.logger.debug({ check: check.checkId, service: serviceId }, 'check registered')
    })
  }

  async deregisterCheck(id: string): Promise<void> {
    const check = this.#checks.get(id)
    if (!check) throw unknownCheck(id)
    await this.#locked(check.serviceId, () => this.#write({ removed: { checks: [id] } }))
    this.#options.logger.debug({ check: id }, 'check deregistered')
  }

  /** Runs the checks of a service now, because other evidence suggests that it started or stopped. */
  runChecksNow(id: string): void {
    this.#checks.runChecksNow(id)
  }

  /**
   * Tracks `Expose.Checks` for one snapshot stream of a proxy. Call the result with the setting's value whenever the stream sends an
   * update.
   */
  followExposure(proxyId: string): (isWanted: boolean) => void {
    let applied: boolean | undefined
    let hasWarned = false
    return isWanted => {
      const appId = this.#services.get(proxyId)?.proxy.destinationServiceId
      if (!appId || (applied === isWanted && this.#exposed.wanted.has(proxyId))) return
      this.#exposed.wanted.set(proxyId, (applied = isWanted))
      this.#locked(appId, async () => {
        const all = this.#checks.ofService(appId).map(check => ({ check, definition: this.#checks.definitionOf(check.checkId) }))
        const checks = all.filter(({ check, definition }) => this.#exposed.isWanted(check, definition) !== check.exposedPort > 0)
        if (checks.length > 0) await this.#write({ added: [{ checks }] })
      }).catch((error: unknown) => {
        if (!hasWarned) this.#options.logger.warn({ service: appId, err: messageOf(error) }, 'cannot apply Expose.Checks; retrying')
        hasWarned = true
        applied = undefined
      })
    }
  }

  /** Sets how much check output is kept, for future runs. */
  limitOutput(rule: OutputRule): void {
    this.#checks.limitOutput(rule)
  }

  /** Applies `enable_script_checks`, which lets checks that are registered over the API run programs. */
  runApiPrograms(enabled: boolean): void {
    this.#checks.runsApiPrograms = enabled
  }

  /** Defined for the check that `share --app` has created, unless the app is known to serve plaintext HTTP. */
  #onDemand({ checkId, name, serviceId }: HealthCheck): { connect?: () => Promise<Outcome> } | undefined {
    const sidecar = name === managedCheckName && checkId === `service:${serviceId}` ? this.#services.get(sidecarId(serviceId)) : undefined
    if (!sidecar || !isManaged(sidecar)) return undefined
    const url = registeredUrl(sidecar.proxy)
    if (url?.scheme === 'https') return { connect: () => probeTlsApp(sidecar.proxy) }
    return isHttpLike(url?.protocol ?? this.#options.tables.protocol(serviceId).value) ? undefined : {}
  }

  get #apiScripts(): ScriptSource {
    const { apiPrograms } = this.#options
    if (!apiPrograms || !this.#checks.runsApiPrograms) return 'api-disabled'
    return apiPrograms.enforcesAcls() ? 'api' : 'api-without-acls'
  }

  /** Accepts an update of a TTL check. If the check's registration is being written, the update waits for it. */
  updateTtl(checkId: string, status: CheckStatus, output: string): Promise<void> {
    const update = () => this.#checks.updateTtl(checkId, status, output)
    const check = this.#checks.get(checkId)
    return check && !this.#checks.isRunning(checkId) ? this.#locked(check.serviceId, update) : update()
  }

  async setServiceMaintenance(id: string, enable: boolean, reason?: string): Promise<void> {
    await this.#locked(id, async () => {
      const service = this.#services.get(id)
      if (!service) throw unknownService(id)
      const notes = reason || 'Maintenance mode is enabled for this service, but no reason was provided. This is a default message.'
      await this.#setMaintenance(`${serviceMaintenancePrefix}${id}`, 'Service Maintenance Mode', enable, notes, service)
    })
  }

  async setNodeMaintenance(enable: boolean, reason?: string): Promise<void> {
    await this.#locked('', () => {
      const notes = reason || 'Maintenance mode is enabled for this node, but no reason was provided. This is a default message.'
      return this.#setMaintenance(nodeMaintenanceId, 'Node Maintenance Mode', enable, notes, undefined)
    })
  }

  get store(): Store {
    return this.#options.store
  }

  get tokens(): RegistrationTokens | undefined {
    return this.#options.tokens
  }

  services(): Map<string, NodeService> {
    return new Map(this.#services)
  }

  service(id: string): NodeService | undefined {
    return this.#services.get(id)
  }

  /** True if the port is in the range from which sidecar ports are assigned. */
  isSidecarPort(port: number): boolean {
    return port >= this.#options.sidecarPorts.min && port <= this.#options.sidecarPorts.max
  }

  check(id: string): HealthCheck | undefined {
    return this.#checks.get(id)
  }

  checks(): Map<string, HealthCheck> {
    return this.#checks.all()
  }

  /** Stops the checks. Everything stays registered. */
  async close(): Promise<void> {
    this.#closed = true
    for (const timer of this.#timers.values()) timer.cancel()
    await this.#locks.idle('')
    await this.#checks.close()
  }

  /** Adds services with their checks. Returns the ids of their earlier checks that remain; with `replace`, those are removed instead. */
  async #addServices(given: readonly Sidecar[], replace: boolean, change: LocalChange & { scripts: ScriptSource }): Promise<string[]> {
    const added: Added[] = []
    const others: string[] = []
    for (const { service, checks } of given) {
      const own = checks.map((definition, i) => {
        const checkId = serviceCheckId(service.id, checks, i)
        const name = definition.name || `Service '${service.service}' check`
        return { check: healthCheckOf(definition, { node: this.#node, checkId, name, service }, true), definition }
      })
      added.push({ service, checks: await this.#withFirstResults(own, change.scripts) })
      const isOther = ({ checkId }: HealthCheck) =>
        !checkId.startsWith(serviceMaintenancePrefix) && !own.some(each => each.check.checkId === checkId)
      for (const { checkId } of this.#checks.ofService(service.id).filter(isOther)) others.push(checkId)
    }
    await this.#write({ ...change, added, removed: { checks: replace ? others : [] } })
    return replace ? [] : others
  }

  /**
   * Runs each new check of a healthy service once before it is added. Otherwise the service would turn critical until the check's first
   * run.
   */
  async #withFirstResults(checks: readonly StoredCheck[], scripts: ScriptSource): Promise<StoredCheck[]> {
    return Promise.all(
      checks.map(async ({ check, definition }) => {
        const serves =
          this.#services.has(check.serviceId) && this.#checks.ofService(check.serviceId).every(({ status }) => status !== 'critical')
        if (!serves || !definition || definition.status || this.#checks.get(check.checkId)) return { check, definition }
        return { check: { ...check, ...(await this.#checks.firstResult(definition, programSource(scripts) !== undefined)) }, definition }
      }),
    )
  }

  /**
   * Changes services and checks in memory, then writes their records and the catalog in one transaction. If the store refuses that, the
   * change in memory is rolled back, so that memory, local records and catalog agree and the call can be repeated.
   */
  async #write({ added = [], removed: { services = [], checks = [] } = {}, scripts, authorize }: LocalChange): Promise<void> {
    authorize?.()
    const gone = [...checks, ...services.flatMap(id => this.#checks.ofService(id).map(({ checkId }) => checkId))]
    const ids = [...services, ...added.flatMap(({ service }) => service?.id ?? [])]
    const servicesBefore = ids.map(id => [id, this.#services.get(id)] as const)
    const restoreChecks = this.#checks.remember([...gone, ...added.flatMap(each => each.checks.map(({ check }) => check.checkId))])
    const node = this.#node
    try {
      await this.#checks.remove(gone)
      for (const id of services) this.#services.delete(id)
      const register = added.map(({ service, checks: own }) => {
        if (service) this.#services.set(service.id, service)
        const source = programSource(scripts)
        return {
          node,
          skipNodeUpdate: true,
          service,
          checks: own.map(({ check, definition }) => this.#checks.add(this.#exposed.assign(check, definition), definition, { source })),
        }
      })
      const { ops, written } = this.#records.change(
        register.flatMap(({ service, checks: own }) => [
          ...(service ? [{ key: keys.localService(node, service.id), record: service }] : []),
          ...own.map(({ checkId }) => this.#checks.record(checkId)),
        ]),
        [...services.map(id => keys.localService(node, id)), ...gone.map(id => keys.localCheck(node, id))],
      )
      const deregister = [...services.map(serviceId => ({ node, serviceId })), ...checks.map(checkId => ({ node, checkId }))]
      await this.#options.catalog.change({ register, deregister, ops })
      written()
    } catch (error) {
      for (const [id, service] of servicesBefore) {
        if (service) this.#services.set(id, service)
        else this.#services.delete(id)
      }
      restoreChecks()
      throw error
    }
    for (const { checks: own } of added) for (const { check } of own) this.#checks.run(check.checkId)
  }

  async #setMaintenance(checkId: string, name: string, enable: boolean, notes: string, service: NodeService | undefined): Promise<void> {
    // A check of another service that has this id is not the maintenance mode, and is replaced.
    const isOn = this.#checks.get(checkId)?.serviceId === (service?.id ?? '')
    if (isOn === enable) return
    if (!enable) return this.#write({ removed: { checks: [checkId] } })
    const plain = healthCheckOf({ status: 'critical', notes }, { node: this.#node, checkId, name, service }, true)
    await this.#write({ added: [{ checks: [{ check: { ...plain, type: 'maintenance' } }] }] })
    this.#options.logger.info({ check: checkId }, 'maintenance mode is on')
  }

  /** Loads stored services and checks without running a check. */
  #load({ services, checks }: StoredLocal, former: readonly string[]): void {
    const { tables, clock, node, apiPrograms } = this.#options
    for (const service of services) this.#services.set(service.id, service)
    // Add aliases last, because they read the other checks.
    const ordered = checks.toSorted((a, b) => Number(a.check.type === 'alias') - Number(b.check.type === 'alias'))
    for (const stored of ordered) {
      const { check, definition } = stored
      // A clock that was set back must not lengthen the TTL.
      const expiresAtMs = stored.expiresAtMs && Math.min(stored.expiresAtMs, clock.nowMs() + (definition?.ttlMs ?? 0))
      const isTtl = Boolean(definition?.ttlMs)
      const inCatalog = [this.#node, ...former].map(name => tables.checkOf(name, check.checkId)).find(Boolean)
      // Until its first run, a polled check keeps the status that the catalog showed while this agent was down.
      const shown = isTtl || !definition ? check : withState(check, inCatalog ?? check)
      const isExpired = isTtl && expiresAtMs !== undefined && expiresAtMs <= clock.nowMs()
      const state = isExpired ? { status: 'critical', output: 'TTL expired while the agent was down' } : {}
      const current = definition && atCurrentAddress(check, definition, this.#services.get(check.serviceId), node.address)
      const source = apiPrograms?.proofs.isProven(stored) ? 'api' : undefined
      this.#checks.add({ ...shown, ...state }, current, { expiresAtMs: isExpired ? undefined : expiresAtMs, source })
    }
  }

  /** Returns the services and checks that the catalog has for this node, under any of its names, and that this agent does not know. */
  #fromCatalog(former: readonly string[]): StoredLocal {
    const { tables, node, logger } = this.#options
    return catalogRecords(tables, { names: [this.#node, ...former], known: this.#known, nodeAddress: node.address, logger })
  }

  get #known(): Known {
    return { services: this.#services, checks: this.#checks }
  }

  /** Takes over services and checks of another agent that are unknown here. Returns the ids of the new checks. TTLs start anew. */
  async #adopt(saved: StoredLocal, former: readonly string[]): Promise<string[]> {
    const { clock, logger } = this.#options
    const { services: news, checks } = unknownTo(this.#known, saved)
    const own = checks.map(({ check, definition }): StoredCheck => {
      const expiresAtMs = definition?.ttlMs ? clock.nowMs() + definition.ttlMs : undefined
      return { check: { ...check, node: this.#node }, definition, expiresAtMs }
    })
    if (news.length === 0 && own.length === 0) return []
    this.#load({ services: news, checks: own }, former)
    const added = own.map(({ check }) => check.checkId)
    await this.#records.put([
      ...news.map(service => ({ key: keys.localService(this.#node, service.id), record: service })),
      ...added.map(id => this.#checks.record(id)),
    ])
    const unchecked = news.map(({ id }) => id).filter(id => this.#checks.ofService(id).length === 0)
    logger.warn({ services: news.length, checks: own.length }, 'this agent takes over the services of a restored one and runs their checks')
    if (unchecked.length > 0)
      logger.warn({ services: unchecked }, 'services without a check count as passing; deregister those that do not run')
    return added
  }

  /** Replaces the node's meta from the configuration. */
  describeNode(meta: Record<string, string>): Promise<void> {
    return this.#catalogSync.describeNode(meta)
  }

  /** Applies new addresses of the host to the node, and to the default checks of its sidecars. */
  async moveNode(moved: Node): Promise<void> {
    // Change the node in place, because `ExposedChecks` reads the same object.
    Object.assign(this.#options.node, { address: moved.address, taggedAddresses: moved.taggedAddresses })
    await this.#catalogSync.moveNode(moved)
    for (const id of this.services().keys()) {
      await this.#locked(id, async () => {
        const checks = this.#checks.ofService(id).flatMap(check => {
          const before = this.#checks.definitionOf(check.checkId)
          const definition = before && atCurrentAddress(check, before, this.#services.get(id), moved.address)
          return definition?.tcp === before?.tcp ? [] : [{ check, definition }]
        })
        if (checks.length > 0) await this.#write({ added: [{ checks }] })
      })
    }
  }

  /** Corrects the catalog where it differs from the local state. Writes nothing otherwise. */
  repair(): Promise<void> {
    return this.#catalogSync.repair()
  }

  /** Rewrites the local records and the catalog from this agent's memory. Call it when the store may have been reverted to a backup. */
  storeAgain(): void {
    this.#timers.get('store')?.cancel()
    if (this.#closed) return
    this.#storeAgain().catch((error: unknown) => {
      if (this.#closed) return
      this.#options.logger.warn({ err: messageOf(error) }, 'storing the services of this agent again failed; retrying')
      this.#timers.set(
        'store',
        this.#options.clock.after(storeAgainMs, () => this.storeAgain()),
      )
    })
  }

  async #storeAgain(): Promise<void> {
    await this.#options.tables.current()
    const stored = await this.#records.load()
    const ids = [...stored.services.map(({ id }) => id), ...stored.checks.map(({ check }) => check.serviceId)]
    for (const id of new Set(['', ...ids, ...this.#services.keys()])) {
      await this.#locked(id, async () => {
        const service = this.#services.get(id)
        const services = service || id === '' ? [] : [id]
        const checks = stored.checks.flatMap(({ check }) =>
          check.serviceId === id && !this.#checks.get(check.checkId) ? check.checkId : [],
        )
        if (services.length + checks.length > 0) await this.#write({ removed: { services, checks } })
        await this.tokens?.storeAgain(id)
        await this.#records.put([
          ...(service ? [{ key: keys.localService(this.#node, id), record: service }] : []),
          ...this.#checks.ofService(id).map(({ checkId }) => this.#checks.record(checkId)),
        ])
      })
    }
    await this.repair()
  }

  async #reap(): Promise<void> {
    for (const id of this.#checks.overdueServices()) {
      this.#options.logger.info({ service: id }, 'service was critical for too long and is deregistered')
      await this.deregisterService(id)
    }
  }

  #every(name: string, ms: number, work: () => Promise<void>): void {
    const timer = this.#options.clock.after(ms, () => {
      work()
        .catch((error: unknown) => {
          if (!this.#closed) this.#options.logger.warn({ work: name, err: messageOf(error) }, 'periodic catalog sync failed; retrying')
        })
        .finally(() => {
          if (!this.#closed) this.#every(name, ms, work)
        })
    })
    this.#timers.set(name, timer)
  }

  /** Runs `work` under the lock of the service. A sidecar shares the lock of its parent. */
  #locked(id: string, work: () => Promise<void>): Promise<void> {
    return this.#locks.run(id.endsWith(sidecarSuffix) ? id.slice(0, -sidecarSuffix.length) : id, work)
  }
}

/** Returns the source if it may register script checks, and otherwise undefined. */
function programSource(scripts: ScriptSource | undefined): ProgramSource | undefined {
  return scripts === 'files' || scripts === 'api' ? scripts : undefined
}

function unknownService(id: string): MeshError {
  return new MeshError('not-found', `Unknown service ID ${JSON.stringify(id)}. Ensure that the service ID is passed, not the service name.`)
}

/** If a service has its own address, add it as LAN and WAN address unless these are given. */
function withTaggedAddresses(service: NodeService): NodeService {
  const { address } = service
  const version = /^\d{1,3}(?:\.\d{1,3}){3}$/.test(address) ? 'ipv4' : address.includes(':') ? 'ipv6' : undefined
  if (version === undefined) return service
  const own = { address, port: service.port ?? 0 }
  return { ...service, taggedAddresses: { [`lan_${version}`]: own, [`wan_${version}`]: own, ...service.taggedAddresses } }
}
