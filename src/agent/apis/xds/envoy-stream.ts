/** Serves one xDS stream of an Envoy. The first request names the proxy, and the stream's metadata carries the token. */
import type { Duplex } from 'node:stream'
import { status } from '@grpc/grpc-js'
import { systemClock } from '../../../lib/clock.ts'
import { MeshError, messageOf, type ErrorCode } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { plainAddress, type Origin } from '../../../lib/net/origin.ts'
import { isLoopbackHost } from '../../../lib/net/address.ts'
import { resourceTypes, type ResourceType } from '../../../mesh/envoy/forms.ts'
import { partitionNameProblem } from '../../../mesh/names/partition-name.ts'
import { InternalClient } from '../../../api-client/internal-client.ts'
import { readRequest, writeResponse, type DiscoveryRequest } from '../../../wire/envoy/discovery.ts'
import type { DiscoveryCall } from '../../../wire/envoy/service.ts'
import { internalApi } from '../../../wire/proxies/internal-api.ts'
import { EnvoyPlan, noEndpoints, noRoutes } from './envoy-plan.ts'
import { Exchange, type Resources } from './exchange.ts'
import type { EnvoyMetrics, EnvoyState } from './metrics.ts'
import { socketPair } from '../../../lib/net/socket-pair.ts'

export interface EnvoyStreamOptions {
  isDelta: boolean
  /** Serves the HTTP API of this agent on a connection. */
  serveApi(connection: Duplex, origin: Origin): void
  /** Returns why this port does not serve Envoys at the moment, or undefined if it does. */
  refusal(): string | undefined
  metrics: EnvoyMetrics
  logger: Logger
}

const limits = { firstRequestMs: 10_000, nameLength: 1024, errorLength: 2000 } as const

const statuses: Partial<Record<ErrorCode, status>> = {
  'permission-denied': status.PERMISSION_DENIED,
  unsupported: status.UNIMPLEMENTED,
  invalid: status.INVALID_ARGUMENT,
}

export class EnvoyStream {
  readonly #call: DiscoveryCall
  readonly #options: EnvoyStreamOptions
  readonly #exchange: Exchange
  readonly #abort = new AbortController()
  readonly #silence: NodeJS.Timeout
  #logger: Logger
  #proxy: (EnvoyState & { agent: InternalClient; plan: EnvoyPlan }) | undefined
  #isServing = false

  constructor(call: DiscoveryCall, options: EnvoyStreamOptions) {
    const { isDelta, logger } = (this.#options = options)
    this.#call = call
    this.#logger = logger
    this.#exchange = new Exchange({
      isDelta,
      clock: systemClock,
      noEndpoints,
      noRoutes,
      send: response => call.write(writeResponse(response, isDelta)),
      onAnswer: (type, error) => this.#answered(type, error),
    })
    this.#silence = setTimeout(() => this.#fail(new MeshError('invalid', 'no request has named the proxy')), limits.firstRequestMs).unref()
    call.on('data', (bytes: Buffer) => this.#receive(bytes))
    call.on('drain', () => this.#exchange.resume())
    call.on('end', () => call.end())
    for (const event of ['cancelled', 'finish', 'close']) call.on(event, () => this.#close())
    if (call.cancelled) this.#close()
  }

  #receive(bytes: Buffer): void {
    if (this.#abort.signal.aborted) return
    try {
      const request = readRequest(bytes, this.#options.isDelta, this.#proxy !== undefined)
      if (this.#proxy === undefined) this.#begin(request)
      if (Object.keys(request.held).length > 0 && request.typeName === resourceTypes.routes) this.#proxy!.plan.resumes(request.held)
      this.#exchange.receive(request)
      this.#proxy!.plan.confirm()
    } catch (error) {
      this.#fail(error instanceof MeshError ? error : new MeshError('invalid', `invalid xDS request: ${messageOf(error)}`))
    }
  }

  #begin({ node }: DiscoveryRequest): void {
    if (!node?.id || node.id.length + node.nodeName.length > limits.nameLength)
      throw new MeshError('invalid', 'node.id of the bootstrap must be the id of a registered proxy')
    clearTimeout(this.#silence)
    const { id: proxyId, nodeName, partition, grpc } = node
    const problem = partition && partitionNameProblem(partition)
    if (problem) throw new MeshError('invalid', `node.metadata.partition of the bootstrap: ${problem}`)
    if (grpc) this.#exchange.asksForListenersFirst = true
    const token = grpc?.token || this.#call.metadata.get('x-consul-token')[0]
    const address = plainAddress(this.#call.getPeer().replace(/:\d+$/, ''))
    const connect = () => {
      const [ours, theirs] = socketPair()
      this.#options.serveApi(theirs, { kind: isLoopbackHost(address) ? 'loopback' : 'tcp', address })
      return ours
    }
    const agent = new InternalClient(
      { url: 'http://localhost', token: token?.toString(), node: nodeName || undefined, partition },
      { connect },
    )
    const logger = (this.#logger = this.#options.logger.child({ envoy: proxyId, partition }))
    const onResources = (resources: Resources) => {
      const refusal = this.#options.refusal()
      if (refusal === undefined) this.#exchange.update(resources)
      else this.#fail(new MeshError('permission-denied', refusal))
    }
    const plan = new EnvoyPlan({
      agent,
      proxyId,
      grpcProviders: grpc?.providers,
      traits: { hasExclusivePorts: node.hasExclusivePorts === true, joinsHeaders: node.joinsHeaders === true },
      logger,
      onResources,
      isApplied: () => this.#exchange.isApplied,
      onFailure: error => this.#fail(error),
    })
    this.#proxy = { proxyId, agent, plan, partition: () => plan.partition, problems: () => plan.problems + this.#exchange.refused }
    this.#options.metrics.add(this.#proxy)
  }

  #answered(type: ResourceType, error: string | undefined): void {
    if (error !== undefined) {
      const facts = { type, error: error.slice(0, limits.errorLength) }
      this.#logger.error(
        facts,
        'an Envoy has refused a part of its configuration; it keeps the former one, which is closed if its access rules are outdated',
      )
    }
    if (type !== 'listener') return
    this.#proxy!.plan.listenersAnswered(error)
    if (error !== undefined || this.#isServing) return
    this.#isServing = true
    // The Envoy now listens, so have its health checks run at once. If this call fails, they run at their next interval.
    this.#proxy!.agent.put(internalApi.serving(this.#proxy!.proxyId), {}, this.#abort.signal).catch(() => {})
  }

  #fail({ code, message }: MeshError): void {
    if (this.#abort.signal.aborted) return
    this.#logger[this.#proxy ? 'warn' : 'debug']({ error: message }, 'closed the xDS stream of an Envoy')
    this.#close()
    this.#call.emit('error', { code: statuses[code] ?? status.UNAVAILABLE, details: message })
  }

  #close(): void {
    this.#abort.abort()
    clearTimeout(this.#silence)
    this.#exchange.close()
    this.#proxy?.plan.close()
    this.#options.metrics.delete(this.#proxy!)
  }
}
