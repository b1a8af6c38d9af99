/** The registrations of this host's apps and imported ports. README.md explains the order of the writes. */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { listeningPorts } from '../../../lib/dial/listeners.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Clock } from '../../../lib/clock.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { pause } from '../../../lib/time/abort.ts'
import type { CheckDefinition } from '../../../mesh/catalog/check.ts'
import { type PendingChange, appPortOf, portTarget, withChange } from '../../../mesh/catalog/managed-service.ts'
import { ProxyConfig, type ServiceDefinition, type Upstream } from '../../../mesh/catalog/service.ts'
import { hostService, isManaged, managedCheckName, managedTag } from '../../../mesh/catalog/single-host.ts'
import { sidecarId } from '../../../mesh/names/service-name.ts'
import type { LocalAgent } from '../../nodes/local/local-agent.ts'
import { nameTaken } from '../../mesh/sharing/apps.ts'
import type { SidecarsToken } from './sidecars-token.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'

export interface ManagedServicesOptions {
  localAgent: LocalAgent
  /** Calls `collectPending` at a server. */
  collect: (registered: string[]) => Promise<PendingChange[]>
  sidecarsToken?: SidecarsToken | undefined
  /** True on a host with `up --dns`, which needs the service `host` even without ports. */
  needsHost?: (() => boolean) | undefined
  clock: Clock
  logger: Logger
}

const settleEveryMs = 10_000
const readyMs = 30_000
const pollMs = 50

export class ManagedServices {
  readonly #options: ManagedServicesOptions
  readonly #locks = new KeyedMutex()
  #settling: PeriodicTask | undefined
  #isClosed = false

  constructor(options: ManagedServicesOptions) {
    this.#options = options
  }

  get sidecarsToken(): SidecarsToken | undefined {
    return this.#options.sidecarsToken
  }

  /** Runs `settleAll` now, and then periodically. */
  start(): void {
    const { clock, logger } = this.#options
    if (!this.#isClosed)
      this.#settling = new PeriodicTask({ everyMs: settleEveryMs, firstMs: 'now', clock, logger }, () => this.settleAll())
  }

  close(): void {
    this.#isClosed = true
    this.#settling?.stop()
  }

  /** Returns the settings of a managed service's sidecar. */
  proxyOf(name: string): ProxyConfig | undefined {
    const sidecar = this.#options.localAgent.service(sidecarId(name))
    return isManaged(sidecar) ? sidecar!.proxy : undefined
  }

  names(): string[] {
    return [...this.#options.localAgent.services().keys()].filter(id => this.proxyOf(id))
  }

  /** Runs an operation once the earlier ones on this service are complete. `token` is the caller's, and registers the service. */
  operate<T>(name: string, token: string, work: () => Promise<T>): Promise<T> {
    return this.#locks.run(name, async () => {
      if ([name, sidecarId(name)].some(id => this.#options.localAgent.service(id) && !isManaged(this.#options.localAgent.service(id))))
        throw nameTaken(name)
      await this.#settle(name, token)
      return work()
    })
  }

  /** Adds or moves an app. Call it within `operate`. `commit` must store the address as a pending change. */
  async commitApp<T>(name: string, token: string, signal: AbortSignal, commit: () => Promise<T>): Promise<T> {
    let result: T
    try {
      await this.sidecarsToken?.setIdentity(name, true)
      if (!this.proxyOf(name)) await this.#register(name, ProxyConfig.parse({}), token)
      await this.#awaitSidecar(name, signal)
      result = await commit()
    } catch (error) {
      await (this.proxyOf(name) ? this.#settle(name, token) : this.remove(name)).catch(failure => this.#logDelay(failure))
      throw error
    }
    await this.#settle(name, token).catch((cause: unknown) => {
      throw new MeshError(
        'unavailable',
        `The share is stored, but this agent has not registered ${name} yet, and keeps trying: ${messageOf(cause)}`,
      )
    })
    return result
  }

  async demandHealthy(name: string, signal: AbortSignal): Promise<void> {
    // The check may still show the state from before the app was started or moved.
    const isPassing = () => this.#options.localAgent.check(`service:${name}`)?.status !== 'critical'
    if (!isPassing()) this.#options.localAgent.runChecksNow(name)
    if (await this.#waitFor(isPassing, signal, 5000)) return
    throw new MeshError('unavailable', `The share is stored, but the health check of ${name} fails. To find the cause: isthmus check`)
  }

  /**
   * Opens or moves a port, and then calls `commit` to store its import. Call it within `operate`. The former ports are restored if the port
   * does not open, or if the import is refused.
   */
  async commitPort<T>(
    port: Upstream,
    token: string,
    signal: AbortSignal,
    steps: { isOpen(): Promise<boolean>; commit(): Promise<T> },
  ): Promise<T> {
    const before = this.proxyOf(hostService)
    const present = before?.upstreams ?? []
    const at = present.findIndex(each => portTarget(each) === portTarget(port))
    const upstreams = at < 0 ? [...present, port] : present.with(at, port)
    await this.#register(hostService, { ...(before ?? ProxyConfig.parse({})), upstreams }, token)
    try {
      await this.#awaitSidecar(hostService, signal)
      if (!(await this.#waitFor(() => steps.isOpen(), signal, 10_000))) throw unopened(port)
      return await steps.commit()
    } catch (error) {
      // An unanswered commit may have stored the import, which must then not apply to the former port.
      const isRefused = error instanceof MeshError && error.code !== 'unavailable' && error.code !== 'internal'
      if (isRefused) await (before ? this.#register(hostService, before, token) : this.remove(hostService))
      throw error
    }
  }

  async remove(name: string): Promise<void> {
    if (this.proxyOf(name)) await this.#options.localAgent.deregisterService(name)
    // The token keeps this one identity, with which its process lists the sidecars.
    if (name !== hostService) await this.sidecarsToken?.setIdentity(name, false)
  }

  /** Completes or removes what interrupted operations have left, and applies the changes made at other agents. Never rejects. */
  async settleAll(): Promise<void> {
    try {
      if (this.#options.needsHost?.()) await this.#locks.run(hostService, () => this.#provideHost())
      const names = this.names()
      if (names.length === 0) return
      const pending = new Set((await this.#options.collect(names)).map(each => each.service))
      const unsettled = names.filter(name => pending.has(name) || this.#lacksAddress(name))
      await Promise.all(unsettled.map(name => this.#locks.run(name, () => this.#settle(name))))
    } catch (error) {
      this.#logDelay(error)
    }
  }

  async #provideHost(): Promise<void> {
    const isTaken = [hostService, sidecarId(hostService)].some(id => this.#options.localAgent.service(id))
    if (!isTaken) await this.#register(hostService, ProxyConfig.parse({}), '')
  }

  async #settle(name: string, token = this.#options.localAgent.tokens?.of(sidecarId(name)) ?? ''): Promise<void> {
    const pending = async () => (await this.#options.collect(this.names())).find(each => each.service === name)
    let applied: PendingChange | undefined
    const isSettled = async () => {
      const [change, proxy] = [await pending(), this.proxyOf(name)]
      if (!change || !proxy) return !change
      if (!isSameJson(change, applied)) await this.#register(name, withChange(proxy, (applied = change)), token)
      return (await pending()) === undefined
    }
    if (!(await this.#waitFor(isSettled, undefined, 10_000)))
      throw new MeshError('unavailable', `The servers have not accepted the last registration of ${name}. This agent's log has the cause.`)
    if (this.#lacksAddress(name)) await this.remove(name)
  }

  #lacksAddress(name: string): boolean {
    return this.#options.localAgent.check(unsharedCheckId(name)) !== undefined && this.#options.localAgent.service(name)?.port === undefined
  }

  async #register(name: string, proxy: ProxyConfig, token: string): Promise<void> {
    const { localAgent } = this.#options
    const definition = { ...definitionOf(name, proxy), meta: localAgent.service(name)?.meta ?? undefined }
    const busyPorts = [...(await listeningPorts()), ...(proxy.upstreams ?? []).flatMap(each => each.localBindPort ?? [])]
    return localAgent.registerService(definition, { token, busyPorts, replaceExistingChecks: this.#lacksAddress(name) })
  }

  async #awaitSidecar(name: string, signal: AbortSignal): Promise<void> {
    const isListening = () => this.#options.localAgent.check(`service:${sidecarId(name)}:1`)?.status === 'passing'
    if (await this.#waitFor(isListening, signal, readyMs)) return
    throw new MeshError(
      'conflict',
      advised`The sidecar of ${name} has not become ready, so nothing was changed. It needs "isthmus up" or "${isthmus`sidecar --all`}" on the agent's host. If that runs, its log has the cause (journalctl -u isthmus-sidecars).`,
    )
  }

  async #waitFor(test: () => boolean | Promise<boolean>, signal: AbortSignal | undefined, limitMs: number): Promise<boolean> {
    const { clock } = this.#options
    const endMs = clock.monotonicMs() + limitMs
    while (!(await test())) {
      if (signal?.aborted || this.#isClosed || clock.monotonicMs() > endMs) return false
      await pause(clock, pollMs)
    }
    return true
  }

  #logDelay(error: unknown): void {
    this.#options.logger.debug({ error: messageOf(error) }, 'cannot apply the pending changes of apps and ports yet; retrying')
  }
}

/** The check of a new app's first registration. It is critical, so that callers stay with the app's instances on other hosts. */
const unsharedCheckId = (name: string) => `service:${name}:unshared`

export function definitionOf(name: string, proxy: ProxyConfig): ServiceDefinition {
  const port = appPortOf(proxy)
  const check: CheckDefinition = port
    ? { name: managedCheckName, tcp: hostPort(proxy.localServiceAddress ?? ipv4Loopback, port), intervalMs: 3000, status: 'passing' }
    : { id: unsharedCheckId(name), name: 'Share committed', ttlMs: 3_600_000 }
  return {
    name,
    port: proxy.localServicePort,
    tags: [managedTag],
    ...(name !== hostService && { check }),
    connect: { sidecarService: { name: '', proxy } },
  }
}

function unopened({ localBindPort = 0 }: Upstream): MeshError {
  const advice = localBindPort < 1024 ? 'A port below 1024 needs privileges: choose a higher one.' : 'Its log has the cause.'
  return new MeshError('conflict', `The sidecar has not opened port ${localBindPort}, so nothing was changed. ${advice}`)
}
