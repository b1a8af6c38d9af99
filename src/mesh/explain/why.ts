/**
 * `why`: explains a call by replaying it on the plans of the proxies on its path. Pure: the agent passes in all data (`WhyScene`), and
 * every decision is made by the function that the proxy uses.
 */
import { advised, isthmus } from '../../lib/text/advice.ts'
import { listed } from '../../lib/text/listed.ts'
import { nearName } from '../../lib/text/near-name.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { backendNamed, dialledName } from '../edge/sources.ts'
import { holdAdvice, holdCause } from '../peering/hold.ts'
import { describeFreshness } from '../peering/freshness.ts'
import type { PeeringState } from '../peering/peering.ts'
import { isRefusal, type GatewayPlan, type SidecarPlan, type UpstreamPlan } from '../plan/plan.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { isSameName, shown } from '../names/service-name.ts'
import { externalSni } from '../names/sni.ts'
import { names, type Endpoint, type UpstreamResource } from '../snapshot/snapshot.ts'
import { serviceId } from '../names/spiffe.ts'
import { originText, type Origin } from './edge-admission.ts'
import { consentStep, endedStep } from './why-consent.ts'
import { explainEdge, type EdgeFacts } from './why-edge.ts'
import { hostStep, ownTlsStep, portStep, type DialledName } from './why-host.ts'
import { explainIntentions, type CalledSidecar, explainCalledName } from './why-intentions.ts'
import type { Located } from './why-kubernetes.ts'
import { explainLink } from './why-linked.ts'
import { parseServiceName, settle, type Provenance, type ServiceName, type WhyProbe, type WhyReport, type WhyStep } from './why-report.ts'
import { explainRequest } from './why-request.ts'
import { explainRoute, leadsTo, type ReachedTarget } from './why-route.ts'
import { singleHostAdvice } from './why-single-host.ts'
import { endpointViews, explainTarget, outageStep, trustStep } from './why-target.ts'
import { explainForeignTarget, explainWay, exportStep, protocolAt } from './why-partitions.ts'
import { provenanceOf, type CallerFacts, type PeerFacts, type WhyScene } from './why-scene.ts'
import { clientOnlyService } from '../catalog/client-only.ts'
import { hostOf } from '../plan/mesh-names.ts'
import { partitionOf } from '../names/partition-name.ts'
import { guestCertificateStep, guestCredentialStep, guestGatewayStep } from './why-guest.ts'
import { instanceKeyOf } from '../snapshot/instance-keys.ts'
import { withSharedFailovers } from '../plan/shared-failovers.ts'
import { passthroughTargets } from '../routing/exported.ts'

export interface Question {
  source: ServiceName
  destination: ServiceName
  /** The request to explain; used only for HTTP protocols. */
  request: RouteFacts
  /** Set for a client's request to the gateway `source`. Its rules choose the service, and `destination` is not used. */
  origin?: Origin
  /** The destination was given as a URL, so the source needs no upstream, nor a registration. */
  isByName?: boolean | undefined
  /** With `isByName`: the URL's imported host and whether it uses TLS. */
  dialled?: DialledName | undefined
  /** With `isByName`: the destination to which Kubernetes resolves the URL. */
  located?: Located | undefined
  /** Tells whether the caller's proxy is an Envoy. Without it, every proxy counts as one of isthmus. */
  isEnvoy?: ((node: string, proxyId: string) => boolean) | undefined
}

const outgoingWays = {
  direct: 'its gateways are dialled directly',
  reverse: 'its gateways cannot be dialled, so calls go to a gateway of this cluster, and over the sessions that its gateways dial there',
} as const
const incomingWays = {
  direct: 'it dials the gateways of this cluster directly',
  reverse: 'it cannot dial the gateways of this cluster, so its calls come over the sessions that they dial',
} as const

export function explain(question: Question, scene: WhyScene): WhyReport {
  const { source, destination, request, origin, located } = question
  const asked = { source: shown(source), destination: shown(destination), request: requestView(request) }
  if (located && !located.mesh) return settle(asked, [located.step])
  const walk = new Explanation(question, scene)
  if (source.partition) walk.explainPartitionCaller(source.partition)
  else if (source.peer === '') walk.explainLocalCaller()
  else walk.explainPeerCaller()
  const peer = source.peer || destination.peer
  const host = { opensPorts: scene.opensPorts, hasPeering: peer !== '' && scene.peer(peer) !== undefined }
  for (const step of walk.steps) step.next &&= singleHostAdvice(step, question, host) ?? step.next
  if (origin === undefined) return settle(asked, walk.steps, walk.probe)
  const [only, ...more] = walk.services
  return settle({ ...asked, origin: originText(origin), destination: only && more.length === 0 ? only : originText(origin) }, walk.steps)
}

function requestView({ method, target, headers }: RouteFacts) {
  const named = [...new Set(headers.filter((_, i) => i % 2 === 0))]
  return { method, path: target.split('?')[0]!, ...(named.length > 0 ? { headers: named } : {}) }
}

/** Finds the upstream that the user probably meant: the same service in another cluster, or one with a similar name. */
function probablyMeant({ service }: ServiceName, dialled: readonly ServiceName[]): ServiceName | undefined {
  const near = nearName(
    service,
    dialled.map(each => each.service),
  )
  return dialled.find(each => isSameName(each.service, service)) ?? dialled.find(each => each.service === near)
}

function resourceName({ service, peer, partition }: ServiceName): string {
  return partition ? dialledName({ name: service, partition }) : names.upstream(service, peer)
}

function backendAt(dialled: string): ServiceName {
  const { name, partition } = backendNamed(dialled)
  return { service: name, peer: '', partition }
}

/**
 * Treats the called sidecar as TCP. A pod's port without a mesh name of its own is always TCP, whatever the protocol of the pod's service.
 */
function asTunnel(called: CalledSidecar): CalledSidecar {
  return { ...called, plan: { ...called.plan, self: { ...called.plan.self, protocol: 'tcp' } } }
}

const flowing = new Set<PeeringState>(['ACTIVE'])

class Explanation {
  readonly steps: WhyStep[] = []
  probe: WhyProbe | undefined
  /** The services that the gateway's matching rule leads to. */
  services: string[] = []
  readonly #question: Question
  readonly #scene: WhyScene

  constructor(question: Question, scene: WhyScene) {
    this.#question = question
    this.#scene = scene
  }

  /** Explains a call of a local caller. */
  explainLocalCaller(): void {
    const { source, destination, origin } = this.#question
    const { caller } = this.#scene
    if (caller === undefined || 'missing' in caller) return this.#noCaller(caller?.missing ?? 'service')
    const { plan, proxyId, isDown, proxies, index, instances, edge } = caller
    const many = proxies.length > 1 ? `, one of ${proxies.length} ${edge ? 'gateways' : 'sidecars'}` : ''
    const text = `${source.service} has ${instances} instance${instances === 1 ? '' : 's'}; its calls go through ${proxyId}${many}`
    const from = [{ entry: `service/${proxyId}`, index }]
    if (clientOnlyService(proxyId)) {
      this.#add({
        step: 'source',
        state: 'ok',
        text: `${source.service} has no registered sidecar; assuming isthmus run --as ${source.service}`,
      })
    } else if (isDown && plan.self.pod) {
      const { name, namespace } = plan.self.pod
      const lost = `${text}, which does not run, or has lost its connection to the servers`
      this.#add({
        step: 'source',
        state: 'warning',
        code: 'sidecar-down',
        text: lost,
        from,
        next: `kubectl describe pod ${name} -n ${namespace}`,
      })
    } else if (isDown) {
      const next = edge
        ? advised`start it: ${isthmus`gateway --kind KIND --name NAME --address HOST:PORT`}`
        : advised`start it on the host of the app: ${isthmus`sidecar --for ${source.service}`}`
      const critical = `${text}, which is critical: it does not run, or its check does not reach it`
      this.#add({ step: 'source', state: 'warning', code: 'sidecar-down', text: critical, from, next })
    } else this.#add({ step: 'source', state: 'ok', text, from })
    if (edge && origin) return this.#fromClient(edge, origin, plan)
    const { dialled, located } = this.#question
    if (dialled?.importedHost) this.#add(hostStep(dialled, destination, caller, this.#from(`imported-services/${destination.peer}`)))
    else if (dialled?.hostPort) this.#add(portStep(dialled, destination, caller))
    if (edge) this.#add(explainEdge(edge, destination))
    else if (located) this.#add(located.step)
    else this.#upstream(caller)
    if (dialled?.isTls && !located?.mesh?.isFurther) this.steps.push(...ownTlsStep(destination, plan))
    if (destination.peer !== '') return this.#toPeer(plan)
    const { request } = this.#question
    const chosen = this.#chosenPods(plan)
    const { steps, targets } = chosen
      ? { steps: [], targets: [{ name: shown(destination), plan: plan.upstreams.get(chosen), request }] }
      : explainWay(destination, plan, request, this.#scene)
    this.steps.push(...steps)
    this.#probeAt(chosen ?? resourceName(destination), plan, targets)
    this.#targets(targets, serviceId(this.#scene.trustDomain, this.#scene.datacenter, source.service, this.#scene.partition))
  }

  /**
   * Returns the name of the upstream for the pods that a Kubernetes Service selects. Returns undefined if the call goes to the mesh service
   * instead, and follows its routes.
   */
  #chosenPods({ names: subscribed, upstreams }: SidecarPlan): string | undefined {
    const { located, destination } = this.#question
    const name = located?.mesh && subscribed.get(located.mesh.key)
    const all = name ? (name.backends ?? [name]).flatMap(each => each.upstream ?? []) : []
    return all.find(each => each !== resourceName(destination) && upstreams.get(each)?.resource.service === destination.service)
  }

  /** Explains a call from another partition to this one, which authorizes it. No data of the caller's partition is read. */
  explainPartitionCaller(partition: string): void {
    const { source, destination, request } = this.#question
    const step = exportStep(destination.service, partition, this.#scene)
    this.#add(step)
    if (step.state === 'failed') return
    const { chain, plan } = this.#scene.exportedPlan(destination.service)
    const { steps, targets } = explainRoute(destination.service, chain, plan, request, entry => this.#from(entry))
    this.steps.push(...steps)
    this.#targets(targets, serviceId(this.#scene.trustDomain, this.#scene.datacenter, source.service, partition))
  }

  /** Explains a call from a service of a peer to this cluster, which authorizes it. */
  explainPeerCaller(): void {
    const { source, destination } = this.#question
    const peer = this.#peer(source.peer)
    const consumers = this.#scene.consumers(destination.service)
    const exports = `exported-services/${this.#scene.partition}`
    const from = this.#from(exports)
    if (!consumers.includes(source.peer)) {
      const row = { Name: destination.service, Consumers: [{ Peer: source.peer }] }
      const text =
        consumers.length === 0
          ? `${destination.service} is not exported to any peer`
          : `${destination.service} is exported to ${listed(consumers)}, not to ${source.peer}`
      const next = peer?.guest
        ? isthmus`share ${destination.service} --with ${source.service}@${source.peer}`
        : `add ${JSON.stringify(row)} to the Services of ${exports}`
      const unknown = this.#scene.unknownConsumers(destination.service)
      const also = unknown.length === 0 ? '' : `; its export names ${unknown.join(', ')}, but there is no such peering`
      this.#add(
        this.#withShareEnd(
          {
            step: 'export',
            state: 'failed',
            code: 'not-exported',
            text: `${text}${also}`,
            from,
            next,
            ...(peer?.guest && { isNextForShare: true }),
          },
          destination.service,
        ),
      )
    } else this.#add({ step: 'export', state: 'ok', text: `${destination.service} is exported to ${source.peer}`, from })
    if (peer?.guest) this.#add(guestCredentialStep(source, peer.guest, this.#scene))
    else if (peer?.bundle !== undefined) this.#add(trustStep(peer.bundle.pems, `peer ${source.peer}`, this.#scene))
    const targets = this.#atGateway(peer?.guest !== undefined)
    for (const step of this.steps) if (step.step === 'gateway') step.isLocalGateway = true
    const { trustDomain = '', exportedPartition = '' } = peer?.bundle ?? {}
    // The caller's datacenter does not affect the decision.
    const id = serviceId(trustDomain, peer?.datacenter || 'unknown', source.service)
    const partition = exportedPartition === '' || exportedPartition === 'default' ? '' : `/ap/${exportedPartition}`
    this.#targets(targets, id.replace('/ns/', `${partition}/ns/`))
  }

  #fromClient(edge: EdgeFacts, origin: Origin, plan: SidecarPlan): void {
    // Use the name as it was registered, because identities and intentions have that spelling.
    const source = { service: plan.self.service, peer: '' }
    const { steps, services } = explainRequest(edge, {
      gateway: source.service,
      origin,
      request: this.#question.request,
      from: entry => this.#from(entry),
      protocolOf: service => protocolAt(backendAt(service), this.#scene),
      follow: (service, request) => new Explanation({ source, destination: backendAt(service), request }, this.#scene).#pastRule(plan),
    })
    this.steps.push(...steps)
    this.services = services.map(each => shown(backendAt(each)))
  }

  /**
   * Explains a gateway's call after its rule has matched. A gateway reaches a peer only through a discovery chain. The steps about that
   * peer come before the step of an unreachable target, because they show the cause.
   */
  #pastRule(plan: SidecarPlan): WhyStep[] {
    const { destination, request } = this.#question
    const { steps, targets } = explainWay(destination, plan, request, this.#scene)
    const isLost = ({ code }: WhyStep) => code === 'unreachable-target'
    this.steps.push(...steps.filter(each => !isLost(each)))
    for (const { name, plan: upstream } of targets) {
      const remote = upstream?.resource ?? parseServiceName(name.replace(/ #\d+$/, ''))
      const first = this.steps.length
      if (remote?.peer && this.#peer(remote.peer)) this.#imported(remote, upstream)
      if (targets.length > 1) for (const step of this.steps.slice(first)) step.target = name
    }
    this.steps.push(...steps.filter(isLost))
    this.#targets(targets, plan.self.spiffeId)
    return this.steps
  }

  #noCaller(missing: 'service' | 'sidecar' | 'gateway'): void {
    const { service } = this.#question.source
    if (missing === 'gateway') {
      const kind = this.#scene.indexOf('ingress-gateway', service) === undefined ? 'api' : 'ingress'
      const next = advised`check the host of the URL, which "${isthmus`import`}" lists; if ${service} is a gateway, start it: ${isthmus`gateway --kind ${kind} --name ${service} --address HOST:PORT`}`
      const text = `no ingress or API gateway ${service} is registered, and the URL has no mesh name such as api.virtual.consul, nor an imported host`
      const details = [`if ${service} is an app, give the called service instead of the URL: isthmus why ${shellWord(service)} SERVICE`]
      return this.#add({ step: 'source', state: 'failed', code: 'unknown-source', text, details, next })
    }
    const text = missing === 'service' ? `no service ${service} is registered` : `${service} is registered, but has no sidecar`
    const next = advised`register ${service} with Connect.SidecarService and run: ${isthmus`sidecar --for ${service}`}`
    const url = shellWord(`http://${hostOf(this.#question.destination)}`)
    const details = [`for a caller under isthmus run --as, ask: isthmus why ${shellWord(service)} ${url}`]
    this.#add({ step: 'source', state: 'failed', code: 'unknown-source', text, details, next })
  }

  #upstream({ upstream, proxyId, index, plan, dialled }: CallerFacts): void {
    const { destination, source } = this.#question
    const host = this.#question.dialled?.hostPort ?? this.#question.dialled?.importedHost ?? hostOf(destination)
    if (upstream === undefined && plan.self.hostWide?.isCaptured && plan.names.has(names.of(destination).toLowerCase())) {
      const text = `the programs of the host call ${host} by name, with isthmus up --dns`
      return this.#add({ step: 'upstream', state: 'ok', text })
    }
    if (upstream === undefined && (this.#question.isByName || plan.self.transparent)) {
      const how = plan.self.transparent
        ? 'its sidecar is transparent'
        : 'that needs isthmus run --as, --http-proxy, or the mesh inside the app'
      return this.#add({
        step: 'upstream',
        state: 'ok',
        text: `the app calls ${host} by name; ${how}`,
      })
    }
    const queried = plan.upstreams.get(names.queried(destination.service))?.resource
    if (upstream === undefined && queried !== undefined) {
      const found = { service: queried.service, peer: queried.peer, partition: queried.partition }
      const text = `${destination.service} is a prepared query, to which the app has an upstream; the query leads to ${shown(found)} now`
      const next = `ask about that one: isthmus why ${shellWord(source.service)} ${shellWord(shown(found))}`
      return this.#add({ step: 'upstream', state: 'failed', code: 'upstream-missing', text, next })
    }
    const by = names.queried('')
    const via = [...plan.upstreams].find(
      ([name, { resource }]) => name.startsWith(by) && resourceName(resource) === resourceName(destination),
    )
    if (upstream === undefined && via !== undefined) {
      const text = `the app dials the prepared query ${via[0].slice(by.length)}, which leads to ${shown(destination)} now`
      return this.#add({ step: 'upstream', state: 'ok', text })
    }
    const leading = upstream === undefined ? dialled.find(each => leadsTo(resourceName(each), destination, plan)) : undefined
    if (leading !== undefined) {
      const text = `the app dials ${shown(leading)}, which can lead to ${shown(destination)} by a route, split, redirect or failover; the following steps are about the calls that go there`
      const details = [`to see where its calls go now: isthmus why ${shellWord(source.service)} ${shellWord(shown(leading))}`]
      return this.#add({ step: 'upstream', state: 'ok', text, details })
    }
    if (upstream === undefined) {
      const row = {
        DestinationName: destination.service,
        ...(destination.peer ? { DestinationPeer: destination.peer } : {}),
        ...(destination.partition && { DestinationPartition: destination.partition }),
        LocalBindPort: 0,
      }
      const text = `${proxyId} has no upstream ${shown(destination)}: the app has no port to connect to; the following steps assume one`
      const peer = destination.peer ? `destination_peer = ${JSON.stringify(destination.peer)}, ` : ''
      const partition = destination.partition ? `destination_partition = ${JSON.stringify(destination.partition)}, ` : ''
      const block = `upstreams { destination_name = ${JSON.stringify(destination.service)}, ${peer}${partition}local_bind_port = PORT }`
      const add = `add ${JSON.stringify(row)}, with a port, to Proxy.Upstreams in the registration of ${source.service}'s sidecar; in HCL: ${block}`
      const meant = probablyMeant(destination, dialled)
      const next = meant ? `${source.service} has the upstream ${shown(meant)}: if you meant it, ask with that name; otherwise ${add}` : add
      const details = [
        `for a call by name or through --upstream, ask: isthmus why ${shellWord(source.service)} ${shellWord(`http://${hostOf(destination)}`)}`,
      ]
      return this.#add({ step: 'upstream', state: 'failed', code: 'upstream-missing', text, details, next })
    }
    const name = resourceName(destination)
    const listen = plan.upstreams.get(name)?.resource.listen ?? plan.chains.get(name)?.resource.listen
    const at =
      listen === undefined ? 'without a listener' : listen.socketPath ? `at ${listen.socketPath}` : `at ${listen.address}:${listen.port}`
    const from = [{ entry: `service/${proxyId} Proxy.Upstreams[${upstream}]`, index }]
    this.#add({ step: 'upstream', state: 'ok', text: `the app dials ${shown(destination)} ${at}`, from })
  }

  #peer(name: string): PeerFacts | undefined {
    const peer = this.#scene.peer(name)
    const ifEnded = advised`if the partnership has ended: ${isthmus`peering offboard --name ${name}`}; otherwise `
    if (peer === undefined) {
      const isShared = this.#scene.unknownConsumers(this.#question.destination.service).includes(name)
      const next = advised`${isShared ? ifEnded : ''}establish the peering: run isthmus peering generate-token in the other cluster, then ${isthmus`peering establish`} here`
      this.#add({ step: 'peering', state: 'failed', code: 'unknown-peer', text: `there is no peering ${name}`, next })
      return undefined
    }
    const { state, freshness, index, ways } = peer
    const way = ways && this.#question.source.peer === name ? incomingWays[ways.incoming] : ways && outgoingWays[ways.outgoing]
    const text = `peering ${name} is ${state}; its data is ${describeFreshness(freshness)}${way ? `; ${way}` : ''}`
    const from = [{ entry: `peering/${name}`, index }]
    if (state === 'DELETING' || state === 'TERMINATED') {
      const next = advised`${ifEnded}delete it here and establish it again`
      this.#add({ step: 'peering', state: 'failed', code: 'peering-down', text, from, next })
    } else if (peer.hold) {
      const held = { name, hold: peer.hold, remote: { datacenter: peer.datacenter, partition: '' } }
      // The name's former cluster keeps its trust bundle, and so its calls, until the operator decides.
      const step = { step: 'peering', state: peer.bundle ? 'warning' : 'failed', code: 'peering-held', from } as const
      this.#add({ ...step, text: `${name} is held, because ${holdCause(held)}`, next: holdAdvice(held) })
    } else if (peer.guest)
      this.#add({ step: 'peering', state: 'ok', text: `${name} is a guest: it calls with client certificates, and exports nothing`, from })
    else if (!flowing.has(state) || freshness.state === 'FROZEN') {
      const next = advised`for the cause run: ${isthmus`peering read --name ${name}`}; until the peering is connected again, calls use the data received last`
      this.#add({ step: 'peering', state: 'warning', code: 'peering-stale', text, from, next })
    } else this.#add({ step: 'peering', state: 'ok', text, from })
    return peer
  }

  /** Explains a call to a service of a peer, up to the peer's gateway. */
  #toPeer(plan: SidecarPlan): void {
    const { source, destination } = this.#question
    const { service, peer } = destination
    if (this.#peer(peer) === undefined) return
    const upstream = plan.upstreams.get(names.upstream(service, peer))
    if (!this.#imported(destination, upstream)) return
    this.#probeAt(names.upstream(service, peer), plan, [{ name: shown(destination), plan: upstream, request: this.#question.request }])
    this.#target(
      { name: '', plan: upstream, request: this.#question.request },
      undefined,
      serviceId(plan.self.trustDomain, plan.self.datacenter, source.service, this.#scene.partition),
    )
  }

  #imported({ service, peer }: ServiceName, upstream: UpstreamPlan | undefined): boolean {
    const imported = this.#scene.imported(service, peer)
    if (upstream?.problem?.code === 'share-ended') {
      this.#add(endedStep(upstream))
      return false
    }
    if (upstream !== undefined && upstream.resource.outage === undefined && imported !== undefined) {
      this.#add({ step: 'import', state: 'ok', text: `${peer} exports ${service} to us; ${describeFreshness(imported.freshness)}` })
      return true
    }
    // The next step reports the missing import, which fails the call whether or not the service is down.
    if (upstream?.problem?.code === 'not-imported') return true
    const { bundle, state, exports = [] } = this.#scene.peer(peer) ?? {}
    if (upstream?.resource.outage || (imported !== undefined && bundle !== undefined)) this.#add(outageStep({ service, peer }, imported))
    else if (imported !== undefined) this.#add(trustStep([], `peer ${peer}`, this.#scene))
    else if (state !== undefined && !flowing.has(state)) {
      const text = `the peering with ${peer} is ${state}, not ACTIVE, and ${service} was not imported before`
      const next = advised`for the cause run: ${isthmus`peering read --name ${peer}`}`
      this.#add({ step: 'import', state: 'failed', code: 'peering-down', text, next })
    } else if (exports.some(each => isSameName(each, service))) {
      this.#add(outageStep({ service, peer }, undefined))
    } else {
      const text = `${peer} does not export ${service} to us`
      const next = `the operator of ${peer} must add ${service} to exported-services/${partitionOf(bundle?.exportedPartition)} there, with our peering as the consumer`
      this.#add({ step: 'import', state: 'failed', code: 'not-exported', text, next })
    }
    return false
  }

  /** Explains how this cluster's mesh gateways route a peer's call, and returns the targets that it reaches. */
  #atGateway(isGuest: boolean): ReachedTarget[] {
    const { source, destination } = this.#question
    const sni = externalSni(destination.service, source.peer, this.#scene.trustDomain, this.#scene.partition)
    const serving = this.#scene.gateway(destination.service, source.peer)
    const next = advised`start one with ${isthmus`gateway --address HOST:PORT`}, on an address that the peer can reach; any address will do if the peering was established here`
    if (serving === 'missing') {
      this.#add({ step: 'gateway', state: 'failed', code: 'no-gateway', text: 'this cluster has no mesh gateway', next })
      return this.#passedThrough(undefined)
    }
    if (serving === 'down') {
      const text = 'no mesh gateway of this cluster is healthy'
      const next = advised`start one with ${isthmus`gateway --address HOST:PORT`}; if one is running, look at its health checks`
      this.#add({ step: 'gateway', state: 'failed', code: 'no-gateway', text, next })
      return this.#passedThrough(undefined)
    }
    const { proxyId, plan } = serving
    if (isGuest) {
      const { step, upstream } = guestGatewayStep(destination.service, source.peer, proxyId, plan)
      this.#add(guestCertificateStep(this.#scene) ?? step)
      return upstream === undefined ? this.#passedThrough(undefined) : this.#routedAtGateway(upstream, plan)
    }
    const found = plan.wan.get(sni.toLowerCase())
    if (found === undefined) {
      const problem = plan.problems.find(each => each.includes(sni))
      const text = `${proxyId} does not serve ${sni}${problem === undefined ? '' : `: ${problem}`}`
      const next = `it is served once ${destination.service} is exported and has an instance in the mesh`
      this.#add({ step: 'gateway', state: 'failed', code: 'gateway-route-missing', text, next })
      return this.#passedThrough(undefined)
    }
    if (found.upstream === undefined) {
      const reached = this.#passedThrough(found.service)[0]!
      const name = found.failover ?? reached.name
      const views = endpointViews(found.endpoints, each => this.#scene.health(name, '', each))
      const endpoints = views.length < 2 ? views : views.map(each => Object.assign(each, { key: instanceKeyOf(each) }))
      const healthy = endpoints.filter(each => each.healthy).length
      const text = `${proxyId} passes ${sni} through to ${endpoints.length} endpoint${endpoints.length === 1 ? '' : 's'}, ${healthy} healthy${found.failover ? `, failing over to ${found.failover}` : ''}`
      if (healthy > 0) this.#add({ step: 'gateway', state: 'ok', text, endpoints })
      else
        this.#add({
          step: 'gateway',
          state: 'failed',
          code: 'no-healthy-endpoint',
          text,
          endpoints,
          next: `find the failing checks with GET /v1/health/service/${name}`,
        })
      return [{ ...reached, name }]
    }
    this.#add({ step: 'gateway', state: 'ok', text: `${proxyId} terminates TLS for ${sni} and routes each request` })
    return this.#routedAtGateway(found.upstream, plan)
  }

  #routedAtGateway(upstream: string, plan: GatewayPlan): ReachedTarget[] {
    const { source, destination, request } = this.#question
    const compiled = this.#scene.chain(destination.service)
    const exported = plan.guests.get(source.peer)?.exports ?? plan.self.consumerExports?.[source.peer]?.names
    const { steps, targets } = explainRoute(upstream, compiled, withSharedFailovers(plan, exported), request, entry => this.#from(entry))
    this.steps.push(...steps)
    return targets
  }

  /** Returns the target of a connection that a mesh gateway passes through. That is the preferred target of its chain. */
  #passedThrough(service: string | undefined): ReachedTarget[] {
    const { destination, request } = this.#question
    const compiled = this.#scene.chain(service ?? destination.service)
    const [first] = compiled.ok ? [...passthroughTargets(compiled.chain), ...Object.values(compiled.chain.targets)] : []
    return [{ name: first?.service ?? destination.service, plan: undefined, request }]
  }

  /** Explains the rest of the path for each target. */
  #targets(targets: readonly ReachedTarget[], uri: string): void {
    for (const target of targets) this.#target(target, targets.length > 1 ? target.name : undefined, uri)
  }

  #target({ name, plan, request }: ReachedTarget, target: string | undefined, uri: string): void {
    if (plan?.resource.partition) {
      const steps = explainForeignTarget(plan, { caller: this.#question.source, uri, request }, this.#scene)
      return void this.steps.push(...steps.map(step => (target === undefined ? step : { ...step, target })))
    }
    const { service, peer } = plan?.resource ?? { service: name.split(' ')[0]!, peer: '' }
    const consent = plan && consentStep(this.#question.source.service, plan, this.#scene)
    if (consent) this.#add({ ...consent, ...(target !== undefined && { target }) })
    if (consent?.state === 'failed') return
    const sidecar = peer === '' ? this.#scene.calledSidecar(service) : undefined
    const called = sidecar && this.#question.located?.mesh?.isFurther ? asTunnel(sidecar) : sidecar
    const links = peer === '' ? this.#linkSteps(service, plan, called, target) : []
    const isMissing = ({ code }: WhyStep) => code === 'no-gateway'
    this.steps.push(...links.filter(isMissing))
    if (plan !== undefined) {
      const { nowMs } = this.#scene
      const imported = peer === '' ? undefined : this.#scene.imported(service, peer)
      const certificates = (pems: readonly string[]) => this.#scene.certificates(pems)
      const health = (each: Endpoint) => this.#scene.health(service, peer, each)
      this.steps.push(...explainTarget(plan, { target, health, imported, served: called?.plan.self.protocol, certificates, nowMs }))
    } else if (this.#question.source.peer === '') return
    this.steps.push(...links.filter(each => !isMissing(each)))
    const atName = called && explainCalledName(called, this.#question, this.#scene)
    if (atName) atName.intentionsOf = this.#question.destination.service
    if (atName) this.#add(this.#withShareEnd(target === undefined ? atName : { ...atName, target }, this.#question.destination.service))
    if (atName?.state === 'failed') return
    const step = peer === '' ? this.#intentionsStep(called, uri, request) : this.#decidedByPeer({ service, peer }, plan!, request)
    if (step && peer === '') step.intentionsOf = service
    // An unrestricted intention at the target would give the caller more than its share. The list of shares advises the same terms.
    if (atName && step?.state === 'failed') {
      step.next = advised`follow the warning of: ${isthmus`share ${this.#question.destination.service}`}`
      step.isNextForShare = true
    }
    if (step !== undefined) this.#add(this.#withShareEnd(target === undefined ? step : { ...step, target }, service))
  }

  /**
   * If the step failed because a share has expired or was revoked, replaces its advice with how to share again. Rewriting the export or the
   * intention would not do that.
   */
  #withShareEnd(step: WhyStep, service: string): WhyStep {
    const { service: name, peer, partition } = this.#question.source
    const ended = step.state === 'failed' && this.#scene.endedShare(service, peer ? { name, peer } : { name, partition })
    return ended ? { ...step, text: `${step.text}; ${ended.text}`, next: ended.next, isNextForShare: true } : step
  }

  /** Explains the terminating gateways that link the service. `plan` is undefined if a mesh gateway has passed a peer's call through. */
  #linkSteps(service: string, plan: UpstreamPlan | undefined, called: CalledSidecar | undefined, target: string | undefined): WhyStep[] {
    const { source, destination } = this.#question
    if (plan === undefined && source.peer === '') return []
    const links = this.#scene.links(service)
    const serverName = plan?.resource.sni ?? externalSni(destination.service, source.peer, this.#scene.trustDomain, this.#scene.partition)
    const health = (each: Endpoint) => this.#scene.health(service, '', each)
    const hasSidecar = called?.plan.self.kind === 'sidecar'
    const works = links.some(link => explainLink(link, { service, serverName, health, hasOthers: false }).state === 'ok')
    const call = { service, serverName, health, hasOthers: hasSidecar || works }
    return links.map(link => ({ ...explainLink(link, call), ...(target !== undefined && { target }) }))
  }

  #intentionsStep(called: CalledSidecar | undefined, uri: string, request: RouteFacts): WhyStep | undefined {
    // There is no sidecar to decide; another step reports that.
    if (called === undefined) return undefined
    return explainIntentions(called, { caller: this.#question.source, uri, request }, this.#scene)
  }

  /** Returns the step for a call that a peer authorizes, whose decision is not known here. */
  #decidedByPeer(service: ServiceName, { resource: { sni, shareEnd } }: UpstreamPlan, request: RouteFacts): WhyStep {
    const { source } = this.#question
    // The fourth label of an exported service's SNI is the name by which the peer knows this cluster.
    const ours = sni.split('.')[3] ?? ''
    const terms = this.#scene.terms(service.service, service.peer, source.service)
    const quotas = this.#scene.quotas(service.service, service.peer, source.service)
    const reported = shareEnd ? `, but it reports that ${shareEnd}` : quotas && `, and limits the calls: ${quotas}`
    const text = `${service.peer} decides by its own intentions, which are not known here${reported}`
    const why = [`${source.service}@${ours}`, service.service, request.method, request.target].map(shellWord).join(' ')
    const read = `consul config read -kind service-intentions -name ${shellWord(service.service)}`
    const next = `ask the operator of ${service.peer} to run there: isthmus why ${why} (if it is a Consul cluster: ${read})`
    return { step: 'intentions', state: 'unknown', code: 'exporter-decides', text, ...(terms && { details: [terms] }), next }
  }

  #probeAt(name: string, { self, upstreams, chains, names: subscribed }: SidecarPlan, targets: readonly ReachedTarget[]): void {
    const resource = chains.get(name)?.resource ?? upstreams.get(name)?.resource
    const { caller } = this.#scene
    const byName =
      self.hostWide?.isCaptured && subscribed.has(name.toLowerCase()) ? { address: hostOf(names.parse(name)), port: 80 } : undefined
    const listen: UpstreamResource['listen'] = resource?.listen ?? byName
    if (resource === undefined || !(listen || this.#question.isByName || self.transparent) || (caller && 'edge' in caller)) return
    const { address = '127.0.0.1', port = 0, socketPath } = listen ?? {}
    this.probe = {
      listen: { address, port, ...(socketPath ? { socketPath } : {}) },
      protocol: resource.protocol,
      ...(self.pod && { isFromPod: true }),
      targets: targets.flatMap(({ name: target, plan }) =>
        plan === undefined || isRefusal(plan.problem) ? [] : [this.#probed(target, plan)],
      ),
    }
  }

  #probed(target: string, { resource, trustDomain, rootPems, spiffeIds, endpoints, behind }: UpstreamPlan): WhyProbe['targets'][number] {
    const { sni, service, peer, partition } = resource
    const views = endpointViews(endpoints, each => (partition ? '' : this.#scene.health(service, peer, each)))
    const at = { target, peer, sni, spiffeIds: [...spiffeIds], trustDomain, rootPems: [...rootPems], endpoints: views }
    if (peer !== '' && behind === undefined) return { ...at, leavesCluster: true }
    const isSingle = peer === '' && !partition && endpoints.length === 1 && !this.#question.located
    const app = isSingle ? this.#scene.calledSidecar(service)?.plan.self.app : undefined
    return app === undefined ? at : { ...at, app: app.socketPath ?? `${app.address}:${app.tls?.port ?? app.port}` }
  }

  #from(entry: string): Provenance[] {
    return provenanceOf(entry, this.#scene)
  }

  #add(step: WhyStep): void {
    this.steps.push(step)
  }
}
