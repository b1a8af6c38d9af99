/**
 * Streams snapshots to proxies: those of this agent's node, and those of any other node of the catalog. A stream sends all resources and a `sync`, then only changed resources, each set ended by
 * a `sync`. Sets are never split, and a `sync` is sent regularly when nothing changes.
 */
import { systemClock, type Clock, type Timer } from '../../lib/clock.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import { clientOnlyService } from '../../mesh/client-only.ts'
import { isEdgeKind } from '../../mesh/edge/listener.ts'
import { resourceKey } from '../../mesh/plan/plan.ts'
import type { CheckServiceNode } from '../../mesh/service.ts'
import type { Resource, SnapshotLine, UpstreamName } from '../../mesh/plan/snapshot.ts'
import type { Located, PodCall } from '../../mesh/explain/why-kubernetes.ts'
import type { WhyScene } from '../../mesh/explain/why-scene.ts'
import type { Question } from '../../mesh/explain/why.ts'
import { nextHeartbeatMs } from '../../wire/internal-api.ts'
import { snapshotDigest } from '../../wire/snapshot-digest.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Changed, Reading, Subscription } from '../catalog/topics.ts'
import { addEdgeGateway } from './edge-gateway.ts'
import { addGateway } from './gateway.ts'
import { MissingRules } from './missing-rules.ts'
import { SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { addClientOnly, addSidecar, clientOnlyInstance } from './sidecar.ts'
import { addTerminatingGateway, linkedBy } from './terminating-gateway.ts'
import { tokenTables, type TokenView } from './token-tables.ts'
import { asRegistered, whyScene, type Entering, type PeeringFacts } from './why.ts'
import { CalledPeers } from './roots.ts'

/** Changes within this time are sent as one set, so that a flapping check costs a proxy little. */
export const coalesceMs = 20

/** All resources of a proxy from the current tables. `found` is false if no such proxy is registered on the node; the resources are then those for `former`, its last instance. */
export function resourcesFor(
  proxyId: string,
  context: SnapshotContext,
  builder = new SnapshotBuilder(),
  called?: CalledPeers,
  former?: CheckServiceNode,
): { found: boolean; instance: CheckServiceNode | undefined; reading: Reading<Resource[]> } {
  const registered = builder.part(part => proxyInstance(proxyId, part, context))
  const instance = registered ?? former
  if (instance?.service.kind === 'mesh-gateway') addGateway(instance, builder, context)
  else if (instance !== undefined && isEdgeKind(instance.service.kind)) addEdgeGateway(instance, builder, context)
  else if (instance?.service.kind === 'terminating-gateway') addTerminatingGateway(instance, builder, context)
  else if (instance !== undefined) (clientOnlyService(proxyId) ? addClientOnly : addSidecar)(instance, builder, context)
  called?.addRoots(builder, context)
  const reading = builder.finish()
  called?.note(reading.value)
  return { found: registered !== undefined, instance, reading }
}

/** The proxy's instance with its checks. */
function proxyInstance(proxyId: string, builder: SnapshotBuilder, context: SnapshotContext): CheckServiceNode | undefined {
  const { tables, node } = context
  const caller = clientOnlyService(proxyId)
  if (caller !== undefined) return clientOnlyInstance(caller, builder, context)
  const service = builder.read(tables.nodeServices(node))?.services.find(each => each.id === proxyId)
  if (service === undefined || (service.runsElsewhere && context.isLocalProxy)) return undefined
  const isHere = (each: CheckServiceNode) => each.service.id === proxyId && each.node.node.toLowerCase() === node.toLowerCase()
  if (service.kind === 'mesh-gateway') return builder.read(tables.gateways()).find(isHere)
  if (isEdgeKind(service.kind) || service.kind === 'terminating-gateway')
    return builder.read(tables.instances(service.service)).find(isHere)
  if (service.kind !== 'connect-proxy' || !service.proxy.destinationServiceName) return undefined
  return builder.read(tables.connectInstances(service.proxy.destinationServiceName)).find(isHere)
}

export class Snapshots {
  /** Set on a server in Kubernetes, for `why`. */
  locate: ((call: PodCall) => Located) | undefined
  readonly #tables: Tables
  readonly #context: SnapshotContext
  readonly #clock: Clock
  readonly #logger: Logger | undefined

  constructor(options: Omit<SnapshotContext, 'tables'> & { tables: Tables; clock?: Clock; logger?: Logger }) {
    const { tables, clock, logger, ...rest } = options
    this.#logger = logger
    this.#tables = tables
    this.#context = { ...rest, tables }
    this.#clock = clock ?? systemClock
  }

  /** True if this proxy is registered on the node. */
  knows(proxyId: string, node = this.#context.node): boolean {
    return proxyInstance(proxyId, new SnapshotBuilder(), { ...this.#context, node }) !== undefined
  }

  /** All current resources; undefined if the proxy is not registered on the node. */
  snapshot(proxyId: string, node = this.#context.node): Reading<Resource[]> | undefined {
    const { found, reading } = resourcesFor(proxyId, { ...this.#context, node })
    return found ? reading : undefined
  }

  /** The spelling of a service that this proxy serves as a terminating gateway; undefined if it does not. */
  linkedService(proxyId: string, node: string, name: string): string | undefined {
    const [builder, context] = [new SnapshotBuilder(), { ...this.#context, node }]
    const instance = proxyInstance(proxyId, builder, context)
    return instance?.service.kind === 'terminating-gateway' ? linkedBy(instance, name, builder, context)?.service : undefined
  }

  /** The question of `why`, with names in their registered spelling. */
  asRegistered(question: Question): Question {
    return asRegistered(question, this.#context)
  }

  /** Collects the data with which `why` explains a call. */
  why(question: Question, peerings: PeeringFacts, enter?: Entering): WhyScene {
    return whyScene(question, this.#context, peerings, enter)
  }

  /**
   * Sends all resources at once, then changes. Undefined if the proxy is not registered on the node. `view` says what the proxy's token may
   * read; without it the proxy gets everything. `held` is the digest of a snapshot that the receiver has.
   */
  stream(
    proxyId: string,
    onLines: (lines: SnapshotLine[]) => void,
    {
      view,
      node = this.#context.node,
      held,
      names,
      isLocalProxy,
    }: { view?: () => TokenView; node?: string; held?: string | undefined; names?: string[]; isLocalProxy?: boolean } = {},
  ): Pick<SnapshotStream, 'flush' | 'close' | 'refusedImports'> | undefined {
    const context = { ...this.#context, node, names, isLocalProxy }
    // What is remembered of tables is remembered by the object: one for as long as the token may see the same.
    let seen: { view: TokenView; context: SnapshotContext; missing: MissingRules } | undefined
    let builder: SnapshotBuilder
    // It has no topic, and a restore may change it.
    let trustDomain = ''
    const called = new CalledPeers()
    // A deregistered proxy may still have callers, so it must still get revocations.
    let last: { found: boolean; instance: CheckServiceNode | undefined } | undefined
    const gather = () => {
      builder = new SnapshotBuilder()
      const former = trustDomain === context.ca.trustDomain ? last?.instance : undefined
      trustDomain = context.ca.trustDomain
      const now = view?.()
      if (now === undefined) return (last = resourcesFor(proxyId, context, builder, called, former))
      if (seen?.view !== now) {
        const missing = new MissingRules(now.authorizer)
        seen = { view: now, context: seenBy(now, missing, proxyId, context, former), missing }
      }
      const { found, reading } = (last = resourcesFor(proxyId, seen.context, builder, called, former))
      return { found, reading: { ...reading, value: seen.missing.addTo(reading.value) } }
    }
    const amend = (changed: ReadonlySet<string>) => {
      const isCurrent = last!.found && view?.() === seen?.view && trustDomain === context.ca.trustDomain
      const amended = isCurrent ? builder.amend(changed) : undefined
      const self = builder.get('self', proxyId)
      // Any part may find a missing rule, which `self` names.
      return amended && seen && self ? seen.missing.addTo([self, ...amended]) : amended
    }
    const first = gather()
    if (!first.found) return undefined
    const parts = { tables: this.#tables, gather, amend, clock: this.#clock, logger: this.#logger, onLines, held }
    return new SnapshotStream(proxyId, first.reading, parts)
  }
}

function seenBy(
  view: TokenView,
  missing: MissingRules,
  proxyId: string,
  context: SnapshotContext,
  former?: CheckServiceNode,
): SnapshotContext {
  const { node, tables } = context
  const proxy = tables.nodeServices(node).value?.services.find(each => each.id === proxyId) ?? former?.service
  // Not for an unknown token, whose stream ends.
  const onHidden: TokenView['onHidden'] =
    view.onHidden &&
    (permissions => {
      if (!view.overlooks) missing.add(permissions)
      view.onHidden!(permissions)
    })
  const mayWrite = (name: string) => {
    const isAllowed = view.authorizer.allows('service', 'write', name)
    if (!isAllowed) onHidden?.([{ resource: 'service', access: 'write', name }])
    return { value: isAllowed || view.overlooks === true, index: tables.indexOf(view.topics), topics: view.topics }
  }
  const own = clientOnlyService(proxyId) || proxy?.proxy.destinationServiceName || (proxy?.service ?? '')
  return { ...context, tables: tokenTables(tables, { ...view, onHidden }, own), unfiltered: tables, mayWrite }
}

interface StreamParts {
  tables: Tables
  gather: () => { found: boolean; reading: Reading<Resource[]> }
  /** The resources that may differ after these changes; undefined if `gather` is needed. */
  amend: (changed: ReadonlySet<string>) => Resource[] | undefined
  clock: Clock
  logger: Logger | undefined
  onLines: (lines: SnapshotLine[]) => void
  held: string | undefined
}

class SnapshotStream {
  readonly #proxyId: string
  readonly #parts: StreamParts
  readonly #sent = new Map<string, Resource>()
  #subscription: Subscription | undefined
  #heartbeat: Timer | undefined
  #pause: Timer | undefined
  #changed = false
  /** Topics that changed since the last set; undefined if everything has to be built. */
  #stale: Set<string> | undefined = new Set()
  #closed = false

  constructor(proxyId: string, first: Reading<Resource[]>, parts: StreamParts) {
    this.#proxyId = proxyId
    this.#parts = parts
    this.#watch(first.topics)
    const all = this.#difference(first.value)
    const isHeld = parts.held !== undefined && parts.held === snapshotDigest([...this.#sent].map(([key, { version }]) => [key, version]))
    this.#say(isHeld ? [] : all, isHeld)
  }

  close(): void {
    this.#closed = true
    this.#subscription?.close()
    this.#heartbeat?.cancel()
    this.#pause?.cancel()
  }

  /** Sends the pending changes now, and a `sync` also without any. */
  flush(): void {
    if (!this.#closed) this.#tell(true)
  }

  /** The targets of the sent snapshot that no import allows. */
  refusedImports(): UpstreamName[] {
    return [...this.#sent.values()].flatMap(each =>
      each.kind === 'upstream' && each.value?.refusedCaller !== undefined ? { service: each.value.service, peer: each.value.peer } : [],
    )
  }

  #watch(topics: readonly string[]): void {
    this.#subscription?.close()
    this.#subscription = this.#parts.tables.subscribe(
      () => topics,
      changed => {
        this.#note(changed)
        this.#onChange()
      },
    )
  }

  #note(changed: Changed): void {
    if (changed === undefined) this.#stale = undefined
    else for (const topic of changed) this.#stale?.add(topic)
  }

  /** Sends the first change at once, and those that follow closely as one set. */
  #onChange(): void {
    this.#changed = true
    if (this.#pause !== undefined || this.#closed) return
    this.#tell()
    this.#pause = this.#parts.clock.after(coalesceMs, () => {
      this.#pause = undefined
      if (this.#changed) this.#onChange()
    })
  }

  #tell(needsSync = false): void {
    this.#changed = false
    try {
      // A set shows one revision, so it includes changes that were not reported yet.
      this.#note(this.#subscription?.pending())
      const amended = this.#stale && this.#parts.amend(this.#stale)
      const lines = amended ? this.#unsent(amended) : this.#rebuild()
      this.#stale = new Set()
      if (lines.length > 0 || needsSync) this.#say(lines)
    } catch (error) {
      this.#stale = undefined
      // An internal error stops this stream only. No more `sync` is sent, so that the proxy sees its data getting old.
      this.#heartbeat?.cancel()
      if (this.#parts.logger)
        logInternalError(this.#parts.logger, error, 'building a snapshot; the proxy keeps the last one', { proxyId: this.#proxyId })
    }
  }

  #rebuild(): Resource[] {
    const { found, reading } = this.#parts.gather()
    this.#watch(reading.topics)
    return found ? this.#difference(reading.value) : this.#gone(reading.value)
  }

  /** Resources that the proxy does not have yet. They count as sent from now on. */
  #unsent(resources: readonly Resource[]): Resource[] {
    const lines: Resource[] = []
    for (const resource of resources) {
      const key = resourceKey(resource)
      if (this.#sent.get(key)?.version !== resource.version) lines.push(resource)
      // Also if it is unchanged, so that the stream and its builder hold one copy.
      this.#sent.set(key, resource)
    }
    return lines
  }

  /** The same for a complete set, with deletions. */
  #difference(resources: readonly Resource[]): Resource[] {
    const lines = this.#unsent(resources)
    if (this.#sent.size === resources.length) return lines
    const present = new Set(resources.map(resourceKey))
    for (const [key, { kind, name }] of this.#sent) {
      if (present.has(key)) continue
      this.#sent.delete(key)
      lines.push({ kind, name, version: '', value: null })
    }
    return lines
  }

  /** A deregistered proxy drains, so that callers move to other instances. Without new resources, it keeps those that it has. */
  #gone(resources: readonly Resource[]): Resource[] {
    const marked = (resources.length > 0 ? resources : [...this.#sent.values()]).map(each => {
      if (each.kind !== 'self' || each.value!.deregistered) return each
      return Object.assign({}, each, { version: `${each.version}-gone`, value: { ...each.value, draining: true, deregistered: true } })
    })
    return this.#difference(marked)
  }

  #say(resources: readonly Resource[], isHeld = false): void {
    this.#heartbeat?.cancel()
    this.#heartbeat = this.#parts.clock.after(nextHeartbeatMs(this.#parts.clock.monotonicMs()), () => this.#say([]))
    const { tables, clock } = this.#parts
    this.#parts.onLines([...resources, { kind: 'sync', revision: tables.revision, ...(isHeld && { isHeld }), nowMs: clock.nowMs() }])
  }
}
