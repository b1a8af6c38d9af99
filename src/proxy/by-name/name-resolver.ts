/**
 * Finds the upstream for a name, and subscribes to it at its first use. A key is an upstream name as `names.of` formats it, in lower case,
 * or an address. Listed upstreams and names that were used before are resolved without the agent.
 */
import { isIP } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { hostPort, splitHostPort, type HostPort } from '../../lib/net/address.ts'
import type { Logger } from '../../lib/log.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { hostOf } from '../../mesh/plan/mesh-names.ts'
import { names, type Backend, type NameRefusal, type NameResource, type Self } from '../../mesh/snapshot/snapshot.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { nameLimits } from '../../wire/snapshots/name-subscriptions.ts'
import { BackendChoice } from './backend-choice.ts'
import type { Control } from '../control/control.ts'
import type { Outbound, UpstreamPort } from '../outbound/outbound.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { RecordedConnection, RecordedSocket } from '../telemetry/request-record.ts'

export const resolverLimits = { timeoutMs: 5000 }

export class NameResolver {
  readonly #control: Control
  readonly #outbound: Outbound
  readonly #failures: FailureLog
  readonly #recorder: Recorder
  readonly #choice = new BackendChoice()

  constructor(control: Control, outbound: Outbound, logger: Logger, recorder: Recorder) {
    this.#recorder = recorder
    this.#control = control
    this.#outbound = outbound
    this.#failures = new FailureLog(logger)
  }

  get self(): Self | undefined {
    return this.#control.plan?.self
  }

  /**
   * Returns the resolver key (`host:port`) of a real, not virtual, address. Undefined unless the plan routes that address into the mesh.
   */
  capturedKey({ host, port }: HostPort): string | undefined {
    const { plan } = this.#control
    const key = hostPort(host.toLowerCase(), port)
    return plan?.kind === 'sidecar' && plan.captured.has(key) ? key : undefined
  }

  /** Returns the key of an address that may belong to a pod in the mesh. `route` finds out whether it does. */
  podKey({ host, port }: HostPort): string | undefined {
    const { plan } = this.#control
    return plan?.kind === 'sidecar' && plan.mayBePod(host, port) ? hostPort(host, port) : undefined
  }

  /** Returns the upstream for `key` if the current plan has it, without waiting for the agent. */
  find(key: string): UpstreamPort | undefined {
    return this.#find(key, false) as UpstreamPort | undefined
  }

  resolve(key: string): Promise<UpstreamPort | NameRefusal> {
    return this.#resolve(key, false) as Promise<UpstreamPort | NameRefusal>
  }

  /** Like `resolve`, for a captured connection. The result may be the address of a pod without a sidecar. */
  route(key: string): UpstreamPort | HostPort | Promise<UpstreamPort | HostPort | NameRefusal> {
    return this.#find(key, true) ?? this.#resolve(key, true)
  }

  #find(key: string, allowsPlaintext: boolean): UpstreamPort | HostPort | undefined {
    const name = this.#control.names?.get(key)
    const portOf = ({ upstream }: Backend) => this.#outbound.named(nameKey(upstream!))
    const usable = name?.backends?.filter(each => allowsPlaintext || each.upstream)
    const backend = usable && this.#choice.pick(key, usable, name!.affinityMs, each => !each.upstream || portOf(each)?.reaches() === true)
    const plaintext = backend?.plaintext && { host: backend.plaintext.address, port: backend.plaintext.port }
    const upstream = plaintext ? undefined : backend ? portOf(backend) : this.#outbound.named(key)
    // Subscribe even though the plan has the name. It may be there only because another process of this proxy asked the client agent for
    // it.
    if ((backend || upstream?.isOnDemand) && this.#control.subscriptions.use(key)) void this.#control.resubscribe()
    return plaintext ?? upstream
  }

  async #resolve(key: string, allowsPlaintext: boolean): Promise<UpstreamPort | HostPort | NameRefusal> {
    const known = this.#find(key, allowsPlaintext)
    if (known) return known
    const { refusal, upstream } = await this.lookUp(key)
    const text = upstream
      ? 'the sidecar has not applied its new configuration yet; see its log for the cause'
      : `no ready endpoint of ${key} has a sidecar`
    return this.#find(key, allowsPlaintext) ?? refusal ?? { reason: 'unavailable', text }
  }

  /** Returns the agent's answer for a name, subscribing to the name if necessary. */
  async lookUp(key: string): Promise<NameResource> {
    if (key.length > nameLimits.nameLength || names.isReserved(key))
      return { refusal: { reason: 'unknown', text: 'the name is malformed, or too long for a service' } }
    const control = this.#control
    const isNew = control.subscriptions.use(key)
    if (!control.names?.has(key)) {
      // The timer also keeps the process of an app alive while it waits.
      const answered = new AbortController()
      await Promise.race([this.#subscribe(key, answered.signal), delay(resolverLimits.timeoutMs, undefined, answered).catch(() => {})])
      answered.abort()
    } else if (isNew) void control.resubscribe()
    const found = control.names?.get(key)
    if (found === undefined) return { refusal: { reason: 'unavailable', text: this.#whyUnanswered() } }
    if (found.refusal === undefined || isIP(key) !== 0 || splitHostPort(key)) return found
    const why = [this.self!.service, `http://${hostOf(names.parse(key))}`].map(shellWord).join(' ')
    return { refusal: { ...found.refusal, text: `${found.refusal.text}; see: isthmus why ${why}` } }
  }

  /**
   * Subscribes to a name, and tries again if the request left it out. At the limit on subscribed names, a request has room for only some
   * new ones.
   */
  async #subscribe(key: string, signal: AbortSignal): Promise<void> {
    const control = this.#control
    await control.resubscribe()
    const wasLeftOut = !signal.aborted && control.connected && !control.names?.has(key) && control.subscriptions.use(key)
    if (wasLeftOut) await this.#subscribe(key, signal)
  }

  /** Logs why a name was refused. Call it for protocols that cannot carry the reason to the app. */
  logRefusal(key: string, { text }: NameRefusal, client?: RecordedSocket): void {
    this.#failures.report('warn', key, `a call by name failed: ${text}`)
    if (client) this.recorded(key, client).refused('no-route', text)
  }

  /** Logs a failed call to a host outside the mesh. Call it if the client will show only a status or a reset. */
  logOutsideFailure(text: string): void {
    this.#failures.report('warn', '', text)
  }

  /** Returns a connection record for the access log, for calls to a name that has no upstream. */
  recorded(key: string, client: RecordedSocket): RecordedConnection {
    return this.#recorder.connection('outbound', key.slice(0, nameLimits.nameLength), client)
  }

  #whyUnanswered(): string {
    const { problem } = this.#control
    const cause = problem ? `the agent is unavailable (${problem})` : 'no server has answered for it; see: isthmus check'
    return `the first call to a name needs the control plane, but ${cause}`
  }
}
