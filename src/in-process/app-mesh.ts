/**
 * Starts and stops the mesh inside an app: finds or registers its service, and runs its sidecar. Invalid settings fail the start. An agent
 * that is unreachable or refuses the service only delays it, and the mesh keeps trying.
 */
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { AgentClient } from '../api-client/client.ts'
import { statusOf } from '../api-client/errors.ts'
import { flagsFor, type Environment } from '../api-client/settings.ts'
import type { UserStreams } from '../lib/host/user-input.ts'
import type { Registration } from '../registration/registration.ts'
import { sidecarsOf } from '../registration/sidecars-of.ts'
import { withDefaultAgent } from '../api-client/default-agent.ts'
import { MeshError, messageOf } from '../lib/errors.ts'
import { createLogger, type Logger } from '../lib/log.ts'
import { whileAlive } from '../lib/while-alive.ts'
import { leaveProcessToApp } from '../lib/net/unref-sockets.ts'
import { parseMeshName, type Place } from '../mesh/plan/mesh-names.ts'
import { sidecarId } from '../mesh/names/service-name.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'
import { cachedProxies } from '../proxy/control/cache.ts'
import type { UpstreamPort } from '../proxy/outbound/outbound.ts'
import { AppSidecar } from './app-sidecar.ts'
import { passPortsOn, promisePorts } from './inherited-ports.ts'
import { completeWritesWhenSent } from './memory-socket.ts'
import { hookConnections } from './node-hooks.ts'
import { startPortBroker, type PortBroker } from './port-broker.ts'
import type { Caller, RunningMesh } from './running-mesh.ts'
import type { MeshSettings } from './settings.ts'
import { standInFor } from './stand-ins.ts'
import { takeConnection, type Destination, type Taken, type UpstreamPorts } from './upstream-ports.ts'

/** Timeout of requests to the agent. It is short, so that an unreachable agent does not use up the time for startup or shutdown. */
const askMs = 2000
/** Once the app listens, its health checks are repeated until they pass, for at most this long. */
const hurryMs = 15_000

export class AppMesh implements RunningMesh, UpstreamPorts {
  readonly #settings: MeshSettings
  readonly #logger: Logger
  #sidecar: AppSidecar | undefined
  #registration: Registration | undefined
  #broker: PortBroker | undefined
  #opened: Promise<AppSidecar> | undefined
  #drained: Promise<void> | undefined
  #hasHook: boolean
  #isClosed = false

  /** Set `hasHook` if `socket.connect` is already patched to offer every connection of the process to this mesh. */
  constructor(settings: MeshSettings, { hasHook }: { hasHook: boolean }) {
    this.#settings = settings
    this.#logger = settings.logger ?? createLogger({ level: settings.logLevel })
    this.#hasHook = hasHook
  }

  /** Resolves when the app can call its upstreams, or when `waitMs` has passed. */
  async start(): Promise<void> {
    const { waitMs, required, service } = this.#settings
    leaveProcessToApp()
    // The timer also keeps the process alive until the app runs.
    const waiting = new AbortController()
    const timeUp = delay(waitMs, false, waiting).catch(() => false)
    const opened = (this.#opened = whileAlive(this.#open()))
    try {
      const sidecar = await opened
      // `sidecar.ready()` rejects at once if waiting would not help.
      const refused = sidecar.ready().then(
        () => true,
        (error: MeshError) => (required || error.code === 'unavailable' ? timeUp : false),
      )
      if (await Promise.race([sidecar.canCall.then(() => true), refused, timeUp])) return
      // Call `promisePorts` before the next `await`. It clears the published ports, so a later call could clear those of a plan (the
      // sidecar's configuration) that has just arrived.
      if (this.#hasHook && !required) promisePorts()
      const problem = (await sidecar.status.notReady()).join('; ')
      if (required)
        throw new MeshError('unavailable', `${service} has no mesh after ${waitMs / 1000} s, and ISTHMUS_REQUIRED is set: ${problem}`)
      if (waitMs > 0)
        this.#logger.warn({ service, problem }, 'the app starts without the mesh; its calls fail until the agent has sent the plan')
    } catch (error) {
      await this.close()
      throw error
    } finally {
      waiting.abort()
    }
  }

  get place(): Place | undefined {
    return this.#sidecar?.place
  }

  at(host: string, port: number): UpstreamPort | undefined {
    return this.#sidecar?.at(host, port)
  }

  atPath(path: string): UpstreamPort | undefined {
    return this.#sidecar?.atPath(path)
  }

  named(name: UpstreamName): UpstreamPort | undefined {
    return this.#sidecar?.named(name)
  }

  async resolve(name: UpstreamName): Promise<UpstreamPort | string> {
    return this.#isClosed ? 'the mesh was closed' : (this.#sidecar?.resolve(name) ?? 'the mesh is starting: wait for mesh.start()')
  }

  take(socket: Socket, destination: Destination): Taken {
    return takeConnection(socket, destination, this)
  }

  addressFor(host: string): string {
    if (!this.#hasHook) hookConnections(this, { standInsOnly: true })
    this.#hasHook = true
    return standInFor(parseMeshName(host, this.place)!, { isService: true })
  }

  callerOf(socket: Pick<Socket, 'remoteAddress' | 'remotePort'>, xfcc: string | undefined): Caller | undefined {
    return this.#sidecar?.callerOf(socket, xfcc)
  }

  async ready(): Promise<void> {
    await whileAlive((await this.#opened!).ready())
  }

  drain(): Promise<void> {
    const leave = async () => {
      const { drainMs } = this.#settings
      const leftMs = await this.#sidecar?.beginInboundDrain(drainMs)
      await this.#deregister()
      await this.#sidecar?.leave(leftMs ?? drainMs)
      completeWritesWhenSent()
    }
    return (this.#drained ??= whileAlive(leave()))
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#opened?.catch(() => {})
    this.#broker?.close()
    await whileAlive(this.#deregister().then(() => this.#sidecar?.close()))
  }

  async #open(): Promise<AppSidecar> {
    const { service, isFile, agent: given, partition, admin, cacheDir } = this.#settings
    const context: Environment & UserStreams = {
      env: process.env,
      stdin: (async function* () {})(),
      stderr: { write: text => this.#logger.warn(text.trimEnd()) },
    }
    const flags = given ? flagsFor(given) : await withDefaultAgent({}, context)
    const client = new AgentClient({ ...flags, ...(partition && { partition }) }, context, askMs)
    const registration = isFile ? await this.#register(client, context) : undefined
    const sidecar = (this.#sidecar = new AppSidecar({
      proxyId: registration?.proxyId ?? (await findProxy(service, client, cacheDir)),
      agent: registration?.agent ?? client.endpoint,
      admin,
      cacheDir,
      logger: this.#logger,
      report: registration?.report,
      refusesCallers: registration?.isAppDownUnreported,
      onUnknown: registration && (() => registration.again()),
    }))
    if (this.#hasHook) {
      sidecar.onPorts = passPortsOn
      this.#broker = await startPortBroker(sidecar.resolver)
      Object.assign(process.env, this.#broker.env)
    }
    if (registration) registration.onRegisteredAgain = () => sidecar.askAgentNow()
    if (registration?.hurry) {
      const serving = new AbortController()
      const stop = () => serving.abort()
      registration.hurry('proxy', serving.signal)
      const served = sidecar.served.then(stop, stop)
      sidecar.onAppListens = () => void served.then(() => registration.hurry!('app', AbortSignal.timeout(hurryMs)))
    }
    await sidecar.start()
    return sidecar
  }

  async #register(client: AgentClient, context: Environment & UserStreams): Promise<Registration> {
    const { service: file, node, address, admin, cacheDir } = this.#settings
    // Imported lazily, because only a service from a file needs the parsers and the checks.
    const { chooseRegistration } = await import('../registration/choose.ts')
    const flags = { node, address, admin, cacheDir }
    const registration = await chooseRegistration({ file, kind: 'sidecar' }, flags, client, context)
    this.#registration = registration
    await registration.begin(this.#logger).catch((error: unknown) => {
      if (registration.agent.node !== undefined || !isUnanswered(error)) throw error
      this.#logger.warn({ problem: messageOf(error) }, 'the agent does not answer yet; registering once it does')
      registration.again()
    })
    return registration
  }

  async #deregister(): Promise<void> {
    const registration = this.#registration
    this.#registration = undefined
    if (registration) await Promise.race([registration.end(), delay(askMs, undefined, { ref: false })])
  }
}

/** Returns the ID of a registered service's sidecar. If the agent lists no such sidecar, returns the cached ID, or else the default ID. */
async function findProxy(serviceId: string, client: AgentClient, cacheDir: string | undefined): Promise<string> {
  const services = await client.json('GET', '/v1/agent/services').catch(() => ({}))
  const found = sidecarsOf(serviceId, services)
  if (found.length > 1) throw new MeshError('conflict', `${serviceId} has several sidecars (${found.join(', ')}): deregister all but one`)
  const kept = cacheDir === undefined ? undefined : cachedProxies(cacheDir).find(each => each.serviceId === serviceId)
  return found[0] ?? kept?.proxyId ?? sidecarId(serviceId)
}

/** True unless the agent has read the registration and refused it. */
function isUnanswered(error: unknown): boolean {
  const status = statusOf(error)
  return status === undefined || status >= 500
}
