/**
 * Registers a service and its proxy with the agent of this host, which runs the checks. The registration is repeated if the agent was down
 * or has lost its data.
 */
import { hostPort, type HostPort } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { Backoff } from '../lib/time/backoff.ts'
import { encode } from '../lib/shape.ts'
import { UserError } from '../lib/user-error.ts'
import type { UserStreams } from '../lib/host/user-input.ts'
import { dedicatedKey } from '../mesh/config/proxy-settings.ts'
import { listenAddress, ServiceDefinition } from '../mesh/catalog/service.ts'
import { stoppedCheckName } from '../mesh/catalog/single-host.ts'
import { isNothingAnswers, isOutOfDate, statusOf, doing } from '../api-client/errors.ts'
import { apiPath } from '../api-client/api-path.ts'
import { type AgentClient, type Answer, warnOf } from '../api-client/client.ts'
import type { Registration } from './registration.ts'
import { appOf, canListen, proxyIdOf, serviceIdOf } from './service-file.ts'

export interface AgentRegistrationOptions {
  client: AgentClient
  serviceId: string
  proxyId: string
  app: HostPort | undefined
  /** Body of `PUT /v1/agent/service/register`. */
  body: object
  /** True if the proxy has a cached plan, so that it can start without the agent. */
  isKept: boolean
  /** Receives a warning about settings that have no effect, at the first registration. */
  context?: UserStreams
}

/** Longest pause between attempts while no agent listens. Such attempts are cheap, and the service is unavailable until one succeeds. */
const absentAgentMs = 1000

export class AgentRegistration implements Registration {
  onRegisteredAgain: () => void = () => {}
  /** If true, `end` leaves the service in the catalog, with a critical check that the next registration replaces. */
  staysRegistered = false
  readonly #options: AgentRegistrationOptions
  readonly #backoff = new Backoff({ firstMs: 250, maxMs: 10_000, jitter: 0.5 })
  #retry: NodeJS.Timeout | undefined
  #closed = false
  #body: { Meta?: Record<string, string> }

  constructor(options: AgentRegistrationOptions) {
    this.#options = options
    this.#body = options.body
  }

  get proxyId(): string {
    return this.#options.proxyId
  }

  get app(): HostPort | undefined {
    return this.#options.app
  }

  get place(): string {
    return `the agent at ${this.#options.client.address}`
  }

  get agent(): AgentAddress {
    return this.#options.client.endpoint
  }

  async begin(): Promise<void> {
    const { serviceId, isKept, context } = this.#options
    try {
      const answer = await doing(`registering ${serviceId}`, this.#register())
      if (context) warnOf(answer, serviceId, context)
    } catch (error) {
      if (!isKept && !awaitsServer(error) && !isOutOfDate(error)) throw error
      // The proxy can serve from its cache, or from the plan that the agent has stored. Keep trying to register in the background.
      this.again()
    }
  }

  /** Retries in the background until it succeeds. */
  again(): void {
    if (this.#retry === undefined) this.#registerAfter(this.#backoff.nextMs())
  }

  addMeta(meta: Record<string, string>): void {
    this.#body = { ...this.#body, Meta: { ...this.#body.Meta, ...meta } }
    this.again()
  }

  #registerAfter(waitMs: number): void {
    if (this.#closed) return
    this.#retry = setTimeout(() => {
      this.#register().then(
        () => {
          this.#retry = undefined
          this.#backoff.reset()
          this.onRegisteredAgain()
        },
        (error: unknown) => this.#registerAfter(Math.min(this.#backoff.nextMs(), isNothingAnswers(error) ? absentAgentMs : Infinity)),
      )
    }, waitMs)
    this.#retry.unref()
  }

  async problem(): Promise<string | undefined> {
    const { client, serviceId } = this.#options
    const { status, headers, body } = await client.call('GET', apiPath('/v1/agent/health/service/id/*', serviceId), {}, [404, 429, 503])
    if (status === 200 || status === 429) return undefined
    if (status === 404) return `${serviceId} is not registered`
    if (!headers['content-type']?.includes('json')) return `its health is not known: ${body.toString().trim()}`
    const failing = client.parse(body).Checks?.find(each => each.Status === 'critical')
    return `${failing?.CheckID ?? 'a check'} fails: ${failing?.Output.trim() ?? ''}`
  }

  async end(): Promise<void> {
    this.#closed = true
    clearTimeout(this.#retry)
    const { client, serviceId } = this.#options
    const ending = this.staysRegistered
      ? this.#register({ ...this.#body, Check: { CheckID: `service:${serviceId}:stopped`, Name: stoppedCheckName, TTL: '1h' } })
      : client.call('PUT', apiPath('/v1/agent/service/deregister/*', serviceId), {}, [404])
    await ending.catch(() => undefined)
  }

  #register(body: object = this.#body): Promise<Answer> {
    // Replace existing checks: an earlier version of the service may have crashed and left checks that this version would never pass.
    const query = { 'replace-existing-checks': 'true' }
    return this.#options.client.call('PUT', '/v1/agent/service/register', { query, body })
  }
}

/** True if the agent responds, but could not resolve the token at a server. */
function awaitsServer(error: unknown): boolean {
  return statusOf(error) === 503
}

/** Throws if a proxy with this ID is already running, because it would lose its registration to the new one. */
export async function refuseRunning(
  proxyId: string,
  client: AgentClient,
  addressOfAgent: () => Promise<string | undefined>,
): Promise<void> {
  const known = await client.call('GET', apiPath('/v1/agent/service/*', proxyId), {}, [404]).catch(() => undefined)
  if (known?.status !== 200) return
  const { Address, Port, Proxy } = client.parse(known.body)
  // If the agent's address cannot be read for lack of permission, a listener at any address of this host counts as a running proxy.
  const node = { address: Address || ((await addressOfAgent()) ?? '0.0.0.0') }
  const { address, port } = listenAddress({ node, service: { address: Address, port: Port, proxy: { config: Proxy?.Config } } })
  if (port > 0 && !(await canListen(address, port))) {
    throw new UserError(
      `${proxyId} runs already: ${hostPort(address, port)} is in use; stop it, or give this instance a node of its own (--node NAME; inside an app, ISTHMUS_NODE), or another id in a service file`,
    )
  }
}

/** Creates the registration for the definition in a service file. */
export function registrationOf(
  definition: ServiceDefinition,
  client: AgentClient,
  isKept: boolean,
  context: UserStreams,
): AgentRegistration {
  return new AgentRegistration({
    client,
    serviceId: serviceIdOf(definition),
    proxyId: proxyIdOf(definition),
    app: appOf(definition),
    body: encode(ServiceDefinition, dedicated(definition)) as object,
    isKept,
    context,
  })
}

/** Marks the sidecar as dedicated. Otherwise `isthmus sidecar --all` would race this process for the ports. */
function dedicated(definition: ServiceDefinition): ServiceDefinition {
  const sidecar = definition.connect?.sidecarService
  if (!sidecar) return definition
  const proxy = { mode: '', meshGateway: {}, expose: {}, ...sidecar.proxy, config: { ...sidecar.proxy?.config, [dedicatedKey]: true } }
  return { ...definition, connect: { ...definition.connect, sidecarService: { ...sidecar, proxy } } }
}
