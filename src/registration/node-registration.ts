/**
 * Registers a service and its proxy on a node of their own at a server, for proxies without an agent on their host. This process runs the checks and reports
 * them. The node is named after the service and the host; if another process of that name runs, a number is added.
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { isLoopbackHost, type HostPort } from '../lib/net/address.ts'
import { isOutOfDate } from '../api-client/errors.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { systemClock } from '../lib/clock.ts'
import { MeshError, messageOf } from '../lib/errors.ts'
import { followAddress } from '../lib/net/follow-address.ts'
import type { Logger } from '../lib/log.ts'
import { UserError } from '../lib/user-error.ts'
import type { CheckStatus } from '../mesh/catalog/check.ts'
import type { NodeService, ServiceDefinition } from '../mesh/catalog/service.ts'
import { ownNodePrefix } from '../wire/proxies/internal-api.ts'
import { firstHostName } from './first-host-name.ts'
import { NodeChecks, type TtlReport } from './node-checks.ts'
import { NodeReports } from './node-reports.ts'
import type { Registration } from './registration.ts'
import { appOf, canListen, expandService, proxyIdOf, reserveSidecarPort, serviceIdOf, type ReservedPort } from './service-file.ts'
import { addressTowards, knock } from './way-to-server.ts'

export interface NodeOptions {
  definition: ServiceDefinition
  server: AgentAddress
  /** Name of the node. By default, it is derived from the service and the host name. */
  node: string | undefined
  cacheDir?: string | undefined
  /** Address at which others reach the proxy. The default is this host's source address towards the server. */
  address: string | undefined
  /** Address from the cached plan, at which the sidecar listens until a server responds. */
  former?: { address: string; port: number } | undefined
  /** Returns the address that the agent advertises, or undefined without the permission to read it. */
  addressOfAgent: () => Promise<string | undefined>
}

/** The node's identity and address, which all processes of one proxy have in common. */
interface Place {
  id: string
  name: string
  address: string
  listensAt?: string
  /** Port chosen for the sidecar, if its definition has none. */
  port: number
  /** The last reports of the app about its TTL checks, by check. */
  reports?: Record<string, TtlReport>
}

/** Environment variable that passes the `Place` to successor processes and workers. */
export const proxyNodeVariable = 'ISTHMUS_PROXY_NODE'
const maxNames = 1000
/** How often checks run while their service starts. A proxy waits for its own check before it is ready. */
const hurryMs = { proxy: 100, app: 500 } as const
type Hurried = keyof typeof hurryMs
const settleEveryMs = 1000
const notYet = 'the server does not answer yet; registering once it does'
const wrongTime = 'the certificate of the server is not valid now; check the clocks of this host and of the server. Retrying'

export class NodeRegistration implements Registration {
  readonly proxyId: string
  readonly app: HostPort | undefined
  readonly #options: NodeOptions
  #place: Place | undefined
  #services: NodeService[] = []
  #checks: NodeChecks | undefined
  #following: { close(): void } | undefined
  #reports: NodeReports | undefined
  #reserved: ReservedPort | undefined
  #number = 1
  /** The reason why the address or the port is not known yet. */
  #awaited: string | undefined
  readonly #hurried = new Map<Hurried, AbortSignal>()
  #meta: Record<string, string> | undefined
  #isOver = false

  constructor(options: NodeOptions) {
    this.#options = options
    this.proxyId = proxyIdOf(options.definition)
    this.app = appOf(options.definition)
  }

  get place(): string {
    return `node ${this.#known.name} at ${this.#options.server.url}`
  }

  get agent(): AgentAddress {
    return { ...this.#options.server, node: this.#known.id }
  }

  get #known(): Place {
    this.#place ??= JSON.parse(process.env[proxyNodeVariable] ?? '{}') as Place
    return this.#place
  }

  async begin(logger: Logger): Promise<void> {
    const { definition, node, former } = this.#options
    this.#place = { id: randomUUID(), name: node ?? this.#nextName(), address: '', port: 0 }
    this.#share()
    // Reserve the port at once, because the proxy listens according to its cached plan before a server responds.
    if (former && this.#choosesPort) this.#reserved = await reserveSidecarPort(await bindable(former.address), former.port)
    const problem = await this.#settle()
    if (problem !== undefined) {
      // Validate the definition now with a placeholder address, so that an invalid one fails the start.
      expandService(definition, { address: '127.0.0.1', listensAt: undefined, port: 1 })
      logger.warn({ problem }, notYet)
      void this.#beginLater(logger, problem).catch((error: unknown) => logger.error({ error: messageOf(error) }, 'cannot register'))
      return
    }
    this.#open(logger)
    await this.#register(logger)
    this.#share()
    this.#checks!.start()
    this.#reports!.start()
  }

  async takeOver(logger: Logger): Promise<void> {
    this.#open(logger)
    await this.#checks!.takeOver(this.#known.reports ?? {})
    this.#checks!.start()
  }

  async handedOver(): Promise<void> {
    this.#isOver = true
    this.#following?.close()
    this.#checks?.close()
    await this.#reports?.stop()
    this.#reports?.close()
  }

  hurry(what: Hurried, until: AbortSignal): void {
    const isOver = () => {
      // If the reserved port differs from the cached one, keep the reservation: the proxy may be ready before it listens on the new port.
      const { former } = this.#options
      if (former === undefined || former.port === this.#reserved?.port) this.#reserved?.release()
      // Start reporting only now. During a hot restart, the previous process sends the reports until this one serves.
      this.#reports?.start()
    }
    if (what === 'proxy') until.addEventListener('abort', isOver, { once: true })
    this.#hurried.set(what, until)
    this.#hurryChecks(what, until)
  }

  problem(): Promise<string | undefined> {
    if (this.#awaited !== undefined) return Promise.resolve(`it is not registered yet: ${this.#awaited}`)
    const failing = this.#checks?.all.find(({ status }) => status === 'critical')
    return Promise.resolve(failing && `${failing.checkId} fails: ${failing.output}`)
  }

  readonly isAppDownUnreported = (): boolean =>
    Boolean(this.#reports?.problem) &&
    // A check without output has not run yet.
    this.#checks!.all.some(({ serviceId, status, output }) => serviceId !== this.proxyId && status === 'critical' && output !== '')

  again(): void {
    this.#reports?.changed()
  }

  addMeta(meta: Record<string, string>): void {
    this.#meta = { ...this.#meta, ...meta }
    this.again()
  }

  async end(): Promise<void> {
    this.#isOver = true
    this.#following?.close()
    this.#checks?.close()
    await this.#reports?.stop()
    // Ignore a failure: an unreachable server notices later that this proxy is gone.
    await this.#reports?.remove().catch(() => undefined)
    this.#reports?.close()
  }

  get report(): ((checkId: string, status: CheckStatus, output: string) => void) | undefined {
    return (checkId, status, output) => {
      const report = this.#checks?.report(checkId, status, output)
      if (!report) return
      this.#known.reports = { ...this.#known.reports, [checkId]: report }
      this.#share()
    }
  }

  get #choosesPort(): boolean {
    const { kind, connect } = this.#options.definition
    return !kind && !connect?.sidecarService?.port
  }

  /** Determines the address and the port. Returns the reason if that is not possible yet, as on a host whose network is not up. */
  async #settle(): Promise<string | undefined> {
    const { definition, server } = this.#options
    const needsPort = this.#choosesPort && this.#reserved === undefined
    let address: string
    try {
      address = this.#options.address ?? (await this.#ownAddress())
      // Choose no port until a server responds. Sidecars that serve from their cache need their old ports, where callers expect them.
      if (needsPort) await knock(server)
    } catch (error) {
      if (error instanceof MeshError && error.code === 'unavailable') return error.message
      throw error
    }
    // The address that callers dial may not be local, for example behind a port that a container host forwards.
    const dialled = definition.connect?.sidecarService?.address || definition.address || address
    const at = await bindable(dialled)
    if (needsPort) this.#reserved = await reserveSidecarPort(at)
    Object.assign(this.#known, { address, port: this.#reserved?.port ?? 0 }, at !== dialled && { listensAt: at })
    return undefined
  }

  async #beginLater(logger: Logger, problem: string | undefined): Promise<void> {
    while (problem !== undefined) {
      this.#awaited = problem
      await delay(settleEveryMs, undefined, { ref: false })
      if (this.#isOver) return
      problem = await this.#settle()
      if (problem !== undefined && problem !== this.#awaited) logger.warn({ problem }, notYet)
    }
    if (this.#isOver) return
    this.#open(logger)
    this.#share()
    this.#checks!.start()
    this.#reports!.start(0)
    this.#awaited = undefined
    for (const [what, until] of this.#hurried) if (!until.aborted) this.#hurryChecks(what, until)
  }

  /**
   * Returns this host's address for others. If the server is reached over loopback, which others cannot use, the agent's address is
   * preferred.
   */
  async #ownAddress(): Promise<string> {
    const { server, addressOfAgent } = this.#options
    const found = await addressTowards(server)
    return isLoopbackHost(found) ? ((await addressOfAgent()) ?? found) : found
  }

  #hurryChecks(what: Hurried, until: AbortSignal): void {
    const serviceId = what === 'proxy' ? this.proxyId : serviceIdOf(this.#options.definition)
    this.#checks?.hurry(serviceId, hurryMs[what], until)
  }

  #open(logger: Logger): void {
    const place = this.#known
    ;[this.#services, this.#checks] = this.#expand(place.address, logger)
    this.#reports = new NodeReports({
      server: this.#options.server,
      logger,
      current: () => ({
        name: place.name,
        report: {
          id: place.id,
          address: place.address,
          meta: {},
          services: this.#services.map(service => this.#withMeta(service)),
          checks: this.#checks!.all,
        },
      }),
      // Called if another process has taken the node's name, for example while the server was unreachable.
      onTaken: () => this.#rename(),
    })
    // A configured or loopback address stays fixed. A detected one is followed even if the host has lost it already.
    if (this.#options.address !== undefined || isLoopbackHost(place.address)) return
    const derive = () => this.#ownAddress().catch(() => undefined)
    this.#following = followAddress({
      first: place.address,
      derive,
      move: address => this.#move(address, logger),
      clock: systemClock,
      logger,
    })
  }

  #expand(address: string, logger: Logger): [NodeService[], NodeChecks] {
    const { listensAt, port } = this.#known
    const services = expandService(this.#options.definition, { address, listensAt, port })
    return [services.map(each => each.service), new NodeChecks(services, { logger, onChange: () => this.#reports?.changed() })]
  }

  /**
   * Moves the node to a new address. The checks are replaced, because the default ones dial the address. The proxy listens at the new
   * address once the server has sent its plan.
   */
  async #move(address: string, logger: Logger): Promise<void> {
    const [services, checks] = this.#expand(address, logger)
    await checks.takeOver(this.#known.reports ?? {})
    if (this.#isOver) return
    this.#checks!.close()
    ;[this.#services, this.#checks] = [services, checks]
    this.#known.address = address
    this.#share()
    checks.start()
    this.#reports!.changed()
  }

  #withMeta(service: NodeService): NodeService {
    return this.#meta ? { ...service, meta: { ...service.meta, ...this.#meta } } : service
  }

  async #register(logger: Logger): Promise<void> {
    for (;;) {
      try {
        return await this.#reports!.send()
      } catch (error) {
        if (error instanceof MeshError && error.code === 'conflict' && this.#rename()) continue
        if (error instanceof MeshError && error.code !== 'unavailable') throw refused(error)
        if (isUntrusted(error) && !isOutOfDate(error)) {
          const { url } = this.#options.server
          throw new UserError(`cannot trust the server at ${url}: ${messageOf(error)}; give its CA (--ca-file, or ISTHMUS_CACERT)`, 1, {
            cause: error,
          })
        }
        this.#reports!.problem = messageOf(error)
        logger.warn({ problem: messageOf(error) }, isOutOfDate(error) ? wrongTime : notYet)
        return
      }
    }
  }

  #share(): void {
    process.env[proxyNodeVariable] = JSON.stringify(this.#place)
  }

  /** Switches to the next node name. Returns false if the name was configured, or if too many were tried. */
  #rename(): boolean {
    if (this.#options.node !== undefined || this.#number > maxNames) return false
    this.#known.name = this.#nextName()
    this.#share()
    return true
  }

  #nextName(): string {
    const { name } = this.#options.definition
    const host = firstHostName(this.#options.cacheDir).replaceAll(/[^A-Za-z0-9-]+/g, '-')
    const number = this.#number++
    return `${ownNodePrefix(name)}${host}${number === 1 ? '' : `-${number}`}`
  }
}

/** Returns the address itself if this host has it, and otherwise the wildcard address of its family. */
async function bindable(address: string): Promise<string> {
  return (await canListen(address, 0)) ? address : address.includes(':') ? '::' : '0.0.0.0'
}

/** True for a certificate error, which retrying does not fix. */
function isUntrusted(error: unknown): boolean {
  return /CERT|SIGNATURE|SELF_SIGNED/.test((error as NodeJS.ErrnoException).code ?? '')
}

function refused(error: MeshError): UserError {
  const isConsul = error.code === 'not-found' && error.message.includes('Invalid URL path')
  return new UserError(
    isConsul
      ? 'the server is not an isthmus server; run the proxy beside an agent, without --http-addr'
      : `the server refuses the registration: ${error.message}`,
    1,
    { cause: error },
  )
}
