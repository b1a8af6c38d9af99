/**
 * Acts as a proxy on an Envoy's behalf: follows its snapshot and renews its certificate. It makes the same API calls as a built-in proxy,
 * with the Envoy's token. The same authorization therefore applies, and a client agent can serve the Envoy while no server is reachable.
 */
import { hash } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { systemRoots } from '../../../lib/tls/tls-trust.ts'
import type { Configuration, Surroundings } from '../../../mesh/envoy/configuration.ts'
import { resourceTypes, type Json, type ResourceType } from '../../../mesh/envoy/forms.ts'
import { translateForGrpc } from '../../../mesh/envoy/grpc-clients.ts'
import { inboundRoutes } from '../../../mesh/envoy/inbound.ts'
import { takeNewEndpoints, type Compiled } from '../../../mesh/envoy/new-endpoints.ts'
import { revocationRoutes, servedBy } from '../../../mesh/envoy/revocations.ts'
import { translate } from '../../../mesh/envoy/translate.ts'
import { compile, type Plan, type Resources as Snapshot, type SidecarPlan } from '../../../mesh/plan/plan.ts'
import { names } from '../../../mesh/snapshot/snapshot.ts'
import type { InternalClient } from '../../../api-client/internal-client.ts'
import { DestinationAddresses } from '../../../proxy/control/destination-addresses.ts'
import { ExpiringIntentions } from '../../../proxy/control/expiring-intentions.ts'
import { SnapshotClient } from '../../../proxy/control/snapshot-client.ts'
import type { Versioned } from '../../../wire/envoy/discovery.ts'
import { bytesOf, readJson } from '../../../wire/envoy/messages.ts'
import { parseKeySet } from '../../../wire/jwt/jwt-verifier.ts'
import type { Resources } from './exchange.ts'
import { Keyring } from './keyring.ts'
import { PartnerSources } from './partner-sources.ts'
import { RefusedSettings } from './refused-settings.ts'
import { RevocationWatch } from './revocation-watch.ts'

export interface EnvoyPlanOptions {
  agent: InternalClient
  proxyId: string
  /** Set only for a proxyless gRPC client: the names of its certificate providers. Such a client manages its own certificate. */
  grpcProviders: readonly string[] | undefined
  traits: Pick<Surroundings, 'hasExclusivePorts' | 'joinsHeaders'>
  logger: Logger
  onResources(resources: Resources): void
  /** Whether the Envoy has accepted the last resources. */
  isApplied(): boolean
  /** Called on a fatal error. No more resources follow. */
  onFailure(error: MeshError): void
}

/**
 * How often the agent resolves the host names of Destinations. The agent does this because an Envoy cannot resolve them when a connection
 * arrives.
 */
const resolveEveryMs = 10_000

/** Cache of parsed JSON from the operator's configuration, which each change of a plan would otherwise parse again. */
const readTexts = new LRUCache<string, Json>({ maxSize: 4_000_000, sizeCalculation: (_, key) => key.length })

export const surroundings: Surroundings = {
  read(typeName, text) {
    const key = `${typeName} ${text}`
    const json = readTexts.get(key) ?? (readJson(typeName, text) as Json)
    readTexts.set(key, json)
    return json
  },
  digest: value => hash('sha256', JSON.stringify(value), 'hex').slice(0, 24),
  publicRoots: () => systemRoots().join('\n'),
  hasKeys: jwks => Boolean(parseKeySet(Buffer.from(jwks, 'base64').toString())?.keys.length),
}

export class EnvoyPlan {
  readonly #options: EnvoyPlanOptions
  readonly #snapshots: SnapshotClient
  readonly #keyring: Keyring | undefined
  #soon: NodeJS.Immediate | undefined
  #plan: Plan | undefined
  #snapshot: Snapshot = new Map()
  #configuration: Configuration | undefined
  /** The snapshot and plan of the last translation, and the encoded resources that it produced. */
  #translated: (Compiled & { resources: Resources }) | undefined
  readonly #refused: RefusedSettings
  readonly #sources = new PartnerSources()
  readonly #expiring = new ExpiringIntentions()
  readonly #destinations = new DestinationAddresses()
  #resolving: NodeJS.Timeout | undefined
  #isClosed = false
  readonly #revocations = new RevocationWatch(() => this.#translate())
  /**
   * The versions of the route tables that the Envoy received on an earlier stream. They are kept until they are compared with the current
   * ones.
   */
  #formerRoutes: Readonly<Record<string, string>> = {}

  constructor(options: EnvoyPlanOptions) {
    const { agent, proxyId, logger } = (this.#options = options)
    this.#refused = new RefusedSettings(logger)
    // Defer the translation, so that it runs once for the certificates of a terminating gateway, which arrive together.
    const onChange = () => void (this.#soon ??= setImmediate(() => this.#translate()))
    if (options.grpcProviders === undefined) this.#keyring = new Keyring({ agent, proxyId, logger, onChange })
    this.#snapshots = new SnapshotClient({
      agent,
      proxyId,
      logger,
      onSnapshot: (snapshot, revision) => this.#compile(snapshot, revision),
      names: () => (options.grpcProviders ? [] : [names.allCallable]),
      onSync: () => this.#keyring?.checkExpiry(),
      onServersReturned: () => this.#keyring?.serversReturned(),
      onRefused: error => options.onFailure(error),
      validUntil: () => this.#configuration && {},
      // A proxyless gRPC client enforces no rules, so a snapshot always counts as applied for it.
      isApplied: () => options.grpcProviders !== undefined || (this.#translated?.plan === this.#plan && options.isApplied()),
    })
    this.#snapshots.start()
  }

  get partition(): string | undefined {
    return this.#plan?.self.partition
  }

  /** Number of settings that could not be used. A missing registration also counts as one. */
  get problems(): number {
    const self = this.#plan?.self
    // A gRPC client has no access log and no operator-defined listener that it could refuse.
    const lacksSettings = self !== undefined && this.#keyring !== undefined && this.#refused.usable(self) !== self
    return (this.#configuration?.problems.size ?? 0) + Number(self?.deregistered === true || lacksSettings)
  }

  /** Confirms the snapshot once the Envoy has applied it. Call this after each xDS request. */
  confirm(): void {
    this.#snapshots.confirm()
  }

  listenersAnswered(error: string | undefined): void {
    if (this.#plan && this.#refused.answered(this.#plan.self, error)) this.#translate()
  }

  /** Handles a reconnect. `held` has the versions of the route tables that the Envoy received on an earlier stream. */
  resumes(held: Readonly<Record<string, string>>): void {
    this.#formerRoutes = held
    this.#translate()
  }

  close(): void {
    this.#isClosed = true
    clearTimeout(this.#resolving)
    this.#revocations.close()
    this.#snapshots.close()
    this.#expiring.close()
    this.#keyring?.close()
    clearImmediate(this.#soon)
  }

  #compile(received: Snapshot, revision: number): void {
    const snapshot = this.#expiring.apply(received, this.#snapshots.clusterClock, () => this.#compile(received, revision))
    const before = this.#plan
    const plan = (this.#plan = compile(snapshot, before, revision))
    this.#snapshot = snapshot
    if (plan === undefined) return
    if (this.#keyring === undefined && plan.self.kind !== 'sidecar')
      return this.#options.onFailure(new MeshError('unsupported', 'node.id of a gRPC client must be the id of a sidecar'))
    const { self, problems } = plan
    const { logger } = this.#options
    if (problems.length > 0 && problems.join() !== before?.problems.join()) logger.warn({ problems }, 'ignored invalid parts of a snapshot')
    if (self.missingRules !== undefined && self.missingRules !== before?.self.missingRules)
      logger.warn({ rules: self.missingRules }, 'the token of this Envoy lacks rules, so it cannot call some services')
    if (self.deregistered && !before?.self.deregistered)
      logger.warn('this Envoy was deregistered; a sidecar or terminating gateway accepts no more callers: register it again, or stop it')
    if (before && this.#keyring) this.#revocations.compare(before, plan)
    if (plan.kind === 'sidecar' && plan.captured !== (before as SidecarPlan | undefined)?.captured) {
      this.#destinations.follow(plan.captured)
      if (plan.captured.size > 0) void this.#resolve()
    }
    this.#keyring?.follow(plan)
    this.#translate(true)
  }

  async #resolve(): Promise<void> {
    const isNew = await this.#destinations.resolve()
    if (this.#isClosed) return
    clearTimeout(this.#resolving)
    this.#resolving = setTimeout(() => void this.#resolve(), resolveEveryMs).unref()
    if (isNew) this.#translate()
  }

  /**
   * Translates the plan into xDS resources. `isForPlan` means that only the plan has changed, which may allow updating only the endpoints.
   */
  #translate(isForPlan = false): void {
    const mayAmend = isForPlan && this.#soon === undefined && this.#keyring !== undefined
    clearImmediate(this.#soon)
    this.#soon = undefined
    const before = this.#configuration
    try {
      if (mayAmend && this.#amend()) return
      const made = this.#plan && this.#configure(this.#plan)
      if (made === undefined) return
      this.#configuration = made
      for (const problem of made.problems)
        if (!before?.problems.has(problem)) this.#options.logger.error({ problem }, 'a setting of an Envoy cannot be used')
      const resources = encoded(made)
      if (this.#hasMissedChange(resources)) this.#translate()
      else this.#publish(resources)
    } catch (error) {
      this.#options.onFailure(new MeshError('invalid', `cannot generate the configuration of this Envoy: ${messageOf(error)}`))
    }
  }

  /**
   * Returns true if the route tables changed between two xDS streams. Such a change is treated as a revocation of access, because it is
   * unknown what changed.
   */
  #hasMissedChange({ routes }: Resources): boolean {
    const former = this.#formerRoutes
    this.#formerRoutes = {}
    if ([revocationRoutes, inboundRoutes].every(name => !former[name] || former[name] === routes.get(name)?.version)) return false
    this.#revocations.revoke([...servedBy(this.#plan!).keys()])
    return true
  }

  /** Updates only the endpoints. Returns false if anything else has changed, too. */
  #amend(): boolean {
    const [configuration, before] = [this.#configuration!, this.#translated]
    if (before === undefined || !takeNewEndpoints(configuration, before, { snapshot: this.#snapshot, plan: this.#plan! })) return false
    this.#publish({ ...before.resources, endpoints: encodedOf(configuration, 'endpoints') })
    return true
  }

  #publish(resources: Resources): void {
    this.#translated = { snapshot: this.#snapshot, plan: this.#plan!, resources }
    this.#options.onResources(resources)
  }

  #configure(plan: Plan): Configuration | undefined {
    const { grpcProviders } = this.#options
    if (grpcProviders && plan.kind === 'sidecar') return translateForGrpc(plan, grpcProviders, surroundings, this.#configuration)
    const keys = this.#keyring?.keys
    const usable = { ...plan, self: this.#refused.usable(plan.self) }
    const around = { ...surroundings, destinations: this.#destinations.all, partnerSource: this.#sources.of, ...this.#options.traits }
    return keys && translate(usable, keys, around, this.#configuration, this.#revocations.current)
  }
}

export function noEndpoints(name: string): Versioned {
  return { name, version: 'none', bytes: bytesOf(resourceTypes.endpoints, { cluster_name: name }) }
}

export function noRoutes(name: string): Versioned {
  return { name, version: 'none', hasRules: true, bytes: bytesOf(resourceTypes.routes, { name }) }
}

const known = new WeakMap<Json, Versioned>()

function versioned(type: ResourceType, name: string, json: Json): Versioned {
  const bytes = bytesOf(resourceTypes[type], json)
  const hasRules = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).includes('.rbac.v3.')
  const source = (type === 'listener' || type === 'routes') && { json }
  return { name, bytes, ...source, hasRules, isComposed: 'cluster_type' in json, version: hash('sha256', bytes, 'hex').slice(0, 32) }
}

/**
 * Encoded endpoints by their JSON, which includes the cluster name. A health change is thus encoded once for all Envoys that call the
 * service.
 */
const recentEndpoints = new LRUCache<string, Versioned>({ maxSize: 2_000_000, sizeCalculation: (_, key) => key.length })

function sharedEndpoints(name: string, json: Json): Versioned {
  const key = JSON.stringify(json)
  const resource = recentEndpoints.get(key) ?? versioned('endpoints', name, json)
  recentEndpoints.set(key, resource)
  return resource
}

function encodedOf(configuration: Configuration, type: ResourceType): Map<string, Versioned> {
  const resources = new Map<string, Versioned>()
  for (const [name, json] of configuration.all(type)) {
    if (!known.has(json)) known.set(json, type === 'endpoints' ? sharedEndpoints(name, json) : versioned(type, name, json))
    resources.set(name, known.get(json)!)
  }
  return resources
}

/** Encodes all resources. A version depends only on the content, so a reconnecting Envoy is sent only what differs. */
export function encoded(configuration: Configuration): Resources {
  const ofType = (type: ResourceType) => encodedOf(configuration, type)
  return {
    secret: ofType('secret'),
    cluster: ofType('cluster'),
    endpoints: ofType('endpoints'),
    listener: ofType('listener'),
    routes: ofType('routes'),
  }
}
