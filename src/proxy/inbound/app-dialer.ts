/** Connects a sidecar to its app. Failures are logged here, because the operator of the app has to fix them. */
import type { Socket } from 'node:net'
import { otherListenerNote } from '../../lib/dial/other-listener.ts'
import { dialApp } from '../../lib/dial/app.ts'
import type { Dialed } from '../../lib/dial/connect.ts'
import { lateFault } from '../../lib/dial/tls-fault.ts'
import { hostPort, isLoopbackHost } from '../../lib/net/address.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'
import type { Cause, RequestRecord } from '../telemetry/request-record.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { failureText, timeoutCause, type FailureLog, type TimeSettings } from '../telemetry/failure-log.ts'
import { AppAddress } from './app-address.ts'
import { otherListenerOf } from '../../lib/dial/listeners.ts'

type Self = SidecarPlan['self']
export type App = NonNullable<Self['app']>

const settings: TimeSettings = {
  request: 'local_request_timeout_ms of its proxy or LocalRequestTimeoutMs of its service-defaults',
  attempt: 'local_request_timeout_ms of its proxy',
  idle: 'local_idle_timeout_ms of its proxy',
}

/** Opens a connection to the app. `callerUri`: the identity that the connection is for, if it is for only one. */
export type DialApp = (app: App, timeoutMs: number, callerUri: string | undefined) => Promise<Dialed<Socket>>

/** Minimum interval between two lookups of the host's listening sockets, which explain a refused connection. */
const lookupMs = 2000

export class AppDialer {
  /** The cause of the last failure, if the app's port was open on another address, or the app serves TLS. */
  lastCause: Cause | undefined
  /** Called for each connection that fails. */
  onFailure: (() => void) | undefined
  #lookup: { atMs: number; found: Promise<string | undefined> } | undefined
  readonly #failures: FailureLog
  readonly #dial: DialApp
  readonly #cpuBudget: CpuBudget | undefined
  readonly #address: AppAddress

  constructor(failures: FailureLog, dial: DialApp = dialApp, cpuBudget?: CpuBudget, address = new AppAddress()) {
    this.#address = address
    this.#cpuBudget = cpuBudget
    this.#failures = failures
    this.#dial = dial
  }

  /** Connects to the app and logs a failure. `callerUri` is set if the connection is for only one caller. */
  async dial(app: App, self: Self, { isPartner, callerUri }: { isPartner: boolean; callerUri?: string }): Promise<Dialed<Socket>> {
    const timeoutMs = self.localConnectTimeoutMs
    let tried = app
    const dial = (at: App) => this.#dial((tried = at), timeoutMs, callerUri)
    const dialed = await (isPartner ? this.#address.dialForPartner(app, self, dial) : this.#address.dial(app, timeoutMs, dial))
    if (dialed.ok) {
      this.#cpuBudget?.add(dialed.stream)
      if (app.tls) void lateFault(dialed.stream).then(fault => fault && this.#report(app, fault.text))
      return dialed
    }
    const at = dialed.cause === 'ECONNREFUSED' && !app.socketPath ? await this.#otherListenerOf(app) : undefined
    this.lastCause =
      at === undefined
        ? undefined
        : { reason: 'app-unreachable', detail: `${dialed.cause}; ${otherListenerNote(at)}`, mark: { kind: 'other-listener', at } }
    if (dialed.reason === 'timeout' && isLoopbackHost(tried.address) && !isLoopbackHost(tried.sourceAddress ?? tried.address))
      this.lastCause = { reason: 'app-unreachable', detail: droppedSourceText(tried.sourceAddress!) }
    if (app.tls && dialed.cause) this.lastCause ??= { reason: 'app-unreachable', detail: dialed.cause }
    this.#report(app, dialed.tlsFault?.text ?? this.lastCause?.detail ?? dialed.cause ?? dialed.reset)
    return dialed
  }

  #report(app: App, cause: string): void {
    this.onFailure?.()
    this.#failures.report('warn', '', `cannot reach the app at ${addressText(app)}: ${cause}`)
  }

  #otherListenerOf({ address, port }: App): Promise<string | undefined> {
    const nowMs = performance.now()
    if (!this.#lookup || nowMs - this.#lookup.atMs > lookupMs) this.#lookup = { atMs: nowMs, found: otherListenerOf(address, port) }
    return this.#lookup.found
  }
}

function droppedSourceText(source: string): string {
  return `a firewall may drop connections from ${source}, as on a Kubernetes node; allow them, or state the source address 127.0.0.6`
}

export function appTimeoutCause(attempts: RequestAttempts): Cause {
  return timeoutCause(attempts, settings)
}

/** Logs a request that got a connection to the app, but no response. */
export function reportUnanswered({ app }: Self, record: RequestRecord, attempts: RequestAttempts, failures: FailureLog): void {
  const { outcome } = record
  // `AppDialer` has already logged a failed connection.
  if (!app || outcome.reason === 'remote connection failure' || outcome.reason === 'connection timeout') return
  failures.report('warn', '', failureText(`the app at ${addressText(app)}`, outcome, attempts, settings), record)
}

export type AppEndpoint = Endpoint & { app: App }

const endpoints = new WeakMap<App, AppEndpoint>()

/** Returns the app as an endpoint of a connection pool. The result is the same object until the plan changes. */
export function appEndpoint(app: App): AppEndpoint {
  let endpoint = endpoints.get(app)
  if (!endpoint)
    endpoints.set(
      app,
      (endpoint = { id: 'app', address: app.socketPath ?? app.address, port: app.tls?.port ?? app.port, weight: 1, healthy: true, app }),
    )
  return endpoint
}

function addressText({ address, port, socketPath, tls }: App): string {
  return socketPath ?? hostPort(address, tls?.port ?? port)
}
