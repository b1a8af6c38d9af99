/** Builds the snapshots of proxies and opens their streams: for the proxies of this agent's node, and for those of any other node of the catalog. */
import { systemClock, type Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { Resource, SnapshotLine } from '../../../mesh/snapshot/snapshot.ts'
import type { Located, PodCall } from '../../../mesh/explain/why-kubernetes.ts'
import type { WhyScene } from '../../../mesh/explain/why-scene.ts'
import type { Question } from '../../../mesh/explain/why.ts'
import type { GatewayRules } from '../../../wire/proxies/access-rules.ts'
import type { NameChange } from '../../../wire/snapshots/name-subscriptions.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Reading } from '../../state/catalog/tables/topics.ts'
import { addEdgeGateway } from './edge-gateway.ts'
import { addGateway, addGatewayRules } from './gateway.ts'
import { MissingRules } from './missing-rules.ts'
import { SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { SnapshotStream } from './snapshot-stream.ts'
import { addClientOnly, addSidecar, clientOnlyInstance } from './sidecar.ts'
import { addTerminatingGateway, linkedBy } from './terminating-gateway.ts'
import { tokenTables, type TokenView } from './token-tables.ts'
import { asRegistered, whyScene, type Entering, type PeeringFacts } from './why.ts'
import { CalledPeers } from './roots.ts'

export { coalesceMs } from './snapshot-stream.ts'

/**
 * Builds all resources of a proxy from the current tables. `found` is false if no such proxy is registered on the node. The resources are
 * then built for `former`, the proxy's last registration.
 */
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
  /** Resolves where a pod's call leads, for the `why` command. Set only on a server in Kubernetes. */
  locate: ((call: PodCall) => Located) | undefined
  readonly #tables: Tables
  readonly #context: SnapshotContext
  readonly #clock: Clock
  readonly #logger: Logger | undefined
  readonly #byKey = new Map<string, SnapshotStream>()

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

  /** The resources of a sidecar of the service that has no settings of its own. It need not be registered. */
  ofService(service: string): Reading<Resource[]> {
    const builder = new SnapshotBuilder()
    addSidecar(clientOnlyInstance(service, new SnapshotBuilder(), this.#context), builder, this.#context)
    return builder.finish()
  }

  /** The resources and settings that decide who may call through a mesh gateway. */
  ofMeshGateway(): Reading<Resource[]> & { rules: GatewayRules } {
    const builder = new SnapshotBuilder()
    const rules = addGatewayRules(builder, this.#context)
    return { ...builder.finish(), rules }
  }

  /** If this proxy is a terminating gateway that links the service, returns the service's registered spelling; otherwise undefined. */
  linkedService(proxyId: string, node: string, name: string): string | undefined {
    const [builder, context] = [new SnapshotBuilder(), { ...this.#context, node }]
    const instance = proxyInstance(proxyId, builder, context)
    return instance?.service.kind === 'terminating-gateway' ? linkedBy(instance, name, builder, context)?.service : undefined
  }

  /** Returns the question of the `why` command with its service names in their registered spelling. */
  asRegistered(question: Question): Question {
    return asRegistered(question, this.#context)
  }

  /** Collects the data with which `why` explains a call. */
  why(question: Question, peerings: PeeringFacts, enter?: Entering): WhyScene {
    return whyScene(question, this.#context, peerings, enter)
  }

  /** Returns false unless a stream of this agent has the key and accepts the change. */
  changeNames(change: NameChange): boolean {
    return this.#byKey.get(change.key)?.changeNames(change) === true
  }

  /**
   * Sends all resources at once, then changes. Undefined if the proxy is not registered on the node. `view` says what the proxy's token may
   * read; without it the proxy gets everything. `held` is the digest of a snapshot that the receiver has. If `names` is given, the receiver
   * may change these subscribed names later.
   */
  stream(
    proxyId: string,
    onLines: (lines: SnapshotLine[]) => void,
    {
      view,
      node = this.#context.node,
      held,
      names: given,
      ...traits
    }: { view?: () => TokenView; node?: string; held?: string | undefined; names?: string[] } & Pick<
      SnapshotContext,
      'isLocalProxy' | 'lacksHostSource' | 'isOutdated'
    > = {},
  ): Pick<SnapshotStream, 'flush' | 'close' | 'refusedImports' | 'callsByName'> | undefined {
    const names = given && new Set(given)
    const context = { ...this.#context, node, names, ...traits }
    // Caches are keyed by the tables object, so reuse one filtered object for as long as the token's permissions stay the same.
    let seen: { view: TokenView; context: SnapshotContext; missing: MissingRules } | undefined
    let builder: SnapshotBuilder
    // A restore may change the trust domain, and no topic reports that, so it is compared on each update.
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
    const amend = (changed: ReadonlySet<string>, change?: NameChange) => {
      const isCurrent = last!.found && view?.() === seen?.view && trustDomain === context.ca.trustDomain
      const amended = isCurrent ? builder.amend(changed, change) : undefined
      if (!amended || called.areDroppedBy(amended.resources)) return undefined
      called.note(amended.resources)
      const self = builder.get('self', proxyId)
      // Any rebuilt part may find a missing ACL rule. The `self` resource lists those rules, so include it.
      return seen && self ? { ...amended, resources: seen.missing.addTo([self, ...amended.resources]) } : amended
    }
    const first = gather()
    if (!first.found) return undefined
    const topics = () => builder.finish().topics
    const parts = { tables: this.#tables, clock: this.#clock, logger: this.#logger, byKey: this.#byKey }
    return new SnapshotStream(proxyId, first.reading, { ...parts, gather, amend, topics, names, onLines, held })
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
  // Missing ACL rules are collected only if the view has `onHidden`. The view of an unknown token lacks it, and that token's stream is
  // closed.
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
