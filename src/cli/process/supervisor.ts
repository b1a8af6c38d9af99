/**
 * Supervises the workers of a proxy: holds all listening sockets by name without accepting connections, restarts workers that exit, and
 * runs the admin server for all of them. A socket stays open while any worker uses it, even if that worker is restarted, so that waiting
 * connections are not lost.
 */
import type { ChildProcess } from 'node:child_process'
import type { Socket } from 'node:net'
import { rmSync } from 'node:fs'
import { handleOfDescriptor, type Handle } from '../../lib/node-internals/handles.ts'
import type { HostPort } from '../../lib/net/address.ts'
import { Backoff } from '../../lib/time/backoff.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { countersOf, createRegistry, type MetricsJson } from '../../lib/metrics.ts'
import { startAdminServer, type AdminServer, type AdminSource } from '../../proxy/admin.ts'
import { adminSocket, ListeningSockets, scopedName, type OpenSocket, type SocketSource } from '../../proxy/sockets/listening-sockets.ts'
import { MetricsOutlets, metricsSocket } from '../../proxy/telemetry/metrics-outlets.ts'
import type { OutletSettings } from '../../proxy/sockets/listening-sockets.ts'
import { drainTimeLeft } from '../../proxy/drain-times.ts'
import type { RunningProxy } from '../../proxy/proxy-base.ts'
import type { UsageReport } from '../../proxy/sockets/siblings.ts'
import { spawnSelf } from './successor.ts'
import { workerVariable, type FromWorker, type Passed, type Question, type ToWorker } from './worker.ts'

export const supervisorLimits = {
  restart: { firstMs: 100, maxMs: 10_000, jitter: 0.5 },
  /** The restart backoff is reset if the worker ran longer than this. */
  longMs: 30_000,
  answerMs: 1000,
  /**
   * Timeout for a worker's response if the workers run several sidecars, which may have thousands of metric series. It replaces `answerMs`.
   */
  sharedAnswerMs: 5000,
  healthWatchMs: 250,
  /** Maximum number of connections queued for the first worker. When the queue is full, the oldest connection is closed. */
  maxPassed: 1024,
} as const

interface Worker {
  index: number
  child: ChildProcess
  beganMs: number
  ready: boolean
  open: readonly OpenSocket[]
  asked: Map<number, (value: unknown) => void>
  /** The metrics that the worker last reported. */
  metrics: MetricsJson
}

export interface SupervisorOptions {
  count: number
  /** File descriptors of listening sockets that are already open. */
  inherited: Map<string, number>
  /** Provides the socket of the admin server. */
  sockets: SocketSource
  admin: HostPort | undefined
  report?: AdminSource['report']
  /**
   * Returns true while inbound calls must be refused. The result is relayed to the workers, because only the supervisor runs the app's
   * health checks.
   */
  refusesCallers?: (() => boolean) | undefined
  logger: Logger
}

export class Supervisor implements Pick<RunningProxy, 'serving' | 'admin' | 'descriptors' | 'drain' | 'handOver' | 'close'> {
  readonly #options: SupervisorOptions
  readonly #handles = new Map<string, Handle>()
  /** Paths of unix sockets. */
  readonly #paths = new Map<string, string>()
  /** Sockets that a worker is binding, and the workers that wait for them. */
  readonly #binding = new Map<string, { by: Worker; waiting: Worker[] }>()
  readonly #workers = new Map<number, Worker>()
  readonly #backoffs = new Map<number, Backoff>()
  /** Connections that other workers have passed on for the first worker, queued until it is ready. */
  readonly #passed: [Passed, Handle][] = []
  readonly #own: ListeningSockets
  /** Metrics exporters, keyed by proxy ID if the workers serve several sidecars, and otherwise by undefined. */
  readonly #outlets = new Map<string | undefined, MetricsOutlets>()
  readonly #inherited = new Set<string>()
  readonly #registry = createRegistry('supervisor')
  /** The last reported counters of workers that have exited, kept so that totals never decrease. */
  #endedCounters: Promise<MetricsJson> = Promise.resolve([])
  #adminServer: AdminServer | undefined
  #ending: 'drain' | 'handOver' | undefined
  #isReady = false
  #lastId = 0
  #refusesCallers = false
  #healthWatch: NodeJS.Timeout | undefined
  readonly #ready: Promise<void>
  #settle!: { resolve: () => void; reject: (error: unknown) => void }
  #onExit: () => void = () => {}
  #toSuccessor: ((report: UsageReport) => void) | undefined
  /** Relays quota counters between the workers and the other process of a hot restart. */
  readonly quotas = {
    reportTo: (sink: ((report: UsageReport) => void) | undefined) => void (this.#toSuccessor = sink),
    receive: (usage: UsageReport) => this.#workers.forEach(worker => send(worker, { usage })),
  }

  static async start(options: SupervisorOptions): Promise<Supervisor> {
    const supervisor = new Supervisor(options)
    if (!options.sockets.succeeds) await supervisor.#openAdmin()
    for (let index = 1; index <= options.count; index += 1) supervisor.#spawn(index)
    supervisor.#watchHealth()
    return supervisor
  }

  private constructor(options: SupervisorOptions) {
    this.#options = options
    this.#own = new ListeningSockets(options.sockets)
    for (const [name, fd] of options.inherited) {
      if (name === adminSocket || name === metricsSocket || name.endsWith(`" ${metricsSocket}`)) continue
      this.#inherited.add(name)
      options.inherited.delete(name)
      this.#handles.set(name, handleOfDescriptor(fd))
    }
    this.#ready = new Promise((resolve, reject) => {
      this.#settle = { resolve, reject }
    })
    this.#ready.catch(() => {})
  }

  /** Resolves when all workers are ready. */
  serving(): Promise<void> {
    return this.#ready
  }

  get admin(): { port: number } | undefined {
    return this.#adminServer && { port: this.#adminServer.port }
  }

  descriptors(): Map<string, number> {
    return new Map([...this.#own.descriptors(), ...[...this.#handles].map(([name, { fd }]) => [name, fd] as const)])
  }

  setRestarting(isRestarting: boolean): void {
    for (const worker of this.#workers.values()) send(worker, { isRestarting })
  }

  async beginDrain(limitMs: number): Promise<number> {
    const beganMs = performance.now()
    this.#ending = 'drain'
    await Promise.all([...this.#workers.values()].map(worker => this.#request(worker, id => ({ beginDrainMs: limitMs, id }), limitMs)))
    return drainTimeLeft(beganMs, limitMs)
  }

  async drain(limitMs?: number): Promise<void> {
    await this.#end('drain', limitMs)
  }

  async handOver(): Promise<void> {
    this.#own.handOver()
    for (const each of this.#outlets.values()) each.handOver()
    const ended = this.#end('handOver')
    for (const name of this.#handles.keys()) this.#drop(name)
    await ended
  }

  async close(): Promise<void> {
    this.#ending ??= 'drain'
    clearInterval(this.#healthWatch)
    this.#settle.reject(new MeshError('unavailable', 'the proxy was closed'))
    for (const [, handle] of this.#passed.splice(0)) handle.close()
    for (const { child } of this.#workers.values()) child.kill('SIGKILL')
    for (const name of this.#handles.keys()) this.#drop(name)
    await Promise.all([...this.#outlets.values()].map(each => each.close()))
    await this.#adminServer?.close()
  }

  async #end(how: 'drain' | 'handOver', drainMs?: number): Promise<void> {
    this.#ending = how
    const others = [...this.#workers.values()].filter(({ index }) => index !== 1)
    for (const worker of others) send(worker, { end: how, drainMs })
    // Stop the first worker last, because the others pass connections to it. The question is only a barrier: messages arrive in order, so
    // once the other workers have responded, the first worker has every connection that they passed on.
    await Promise.all(others.map(worker => this.#ask(worker, 'notReady', undefined)))
    const first = this.#workers.get(1)
    if (first) send(first, { end: how, drainMs })
    while (this.#workers.size > 0) {
      await new Promise<void>(resolve => {
        this.#onExit = resolve
      })
    }
  }

  #watchHealth(): void {
    const { refusesCallers } = this.#options
    if (!refusesCallers) return
    const relay = () => {
      if (refusesCallers() === this.#refusesCallers) return
      this.#refusesCallers = !this.#refusesCallers
      for (const worker of this.#workers.values()) send(worker, { refusesCallers: this.#refusesCallers })
    }
    this.#healthWatch = setInterval(relay, supervisorLimits.healthWatchMs).unref()
  }

  #spawn(index: number): void {
    const child = spawnSelf('worker', new Map(), false, { [workerVariable]: String(index) })
    const worker: Worker = { index, child, beganMs: performance.now(), ready: false, open: [], asked: new Map(), metrics: [] }
    this.#workers.set(index, worker)
    this.#options.logger.info({ worker: index, pid: child.pid }, 'worker started')
    child.on('message', (message, handle) => this.#onMessage(worker, message as FromWorker, handle as unknown as Handle | undefined))
    child.on('error', error => {
      this.#options.logger.error({ worker: index, error: error.message }, 'cannot communicate with a worker')
      // A process that could not be started has no exit event.
      if (child.pid === undefined) this.#ended(worker, error.message)
    })
    child.on('exit', (code, signal) => this.#ended(worker, signal ?? code ?? 'no code'))
  }

  #ended(worker: Worker, how: string | number): void {
    const { index } = worker
    this.#workers.delete(index)
    for (const answer of worker.asked.values()) answer(undefined)
    this.#endedCounters = this.#endedCounters.then(gone => countersOf([gone, worker.metrics]))
    for (const [name, binding] of this.#binding) {
      binding.waiting = binding.waiting.filter(each => each !== worker)
      if (binding.by === worker) this.#bound(name, undefined)
    }
    this.#onExit()
    if (this.#ending) return this.#sweep()
    const waitMs = this.#spawnLater(index, performance.now() - worker.beganMs)
    this.#options.logger.warn({ worker: index, pid: worker.child.pid, how, waitMs }, 'worker exited; restarting it')
  }

  /** Schedules the restart of a worker and returns the delay in ms, which grows with each failure. `livedMs` is how long the worker ran. */
  #spawnLater(index: number, livedMs = 0): number {
    let backoff = this.#backoffs.get(index)
    if (!backoff) this.#backoffs.set(index, (backoff = new Backoff(supervisorLimits.restart)))
    if (livedMs > supervisorLimits.longMs) backoff.reset()
    const waitMs = Math.round(backoff.nextMs())
    const again = setTimeout(() => {
      if (this.#ending) return
      try {
        this.#spawn(index)
      } catch (error) {
        // Node throws some spawn errors synchronously, for example if the program file is being written.
        const nextMs = this.#spawnLater(index)
        this.#options.logger.error({ worker: index, error: messageOf(error), waitMs: nextMs }, 'starting a worker failed; retrying')
      }
    }, waitMs)
    // A pending restart must not keep a stopped supervisor alive.
    again.unref()
    return waitMs
  }

  #onMessage(worker: Worker, message: FromWorker, handle: Handle | undefined): void {
    if ('claim' in message) this.#claimed(worker, message.claim)
    else if ('usage' in message) {
      if (message.usage.handoverOf !== undefined) return this.#toSuccessor?.(message.usage)
      for (const other of this.#workers.values()) if (other !== worker) send(other, message)
    } else if ('bound' in message) {
      // The worker reports the socket as open only later. Record it now, or `#sweep` would close it as unused.
      if (handle) worker.open = [...worker.open, { name: message.bound }]
      this.#bound(message.bound, handle)
    } else if ('failed' in message) this.#bound(message.failed, undefined)
    else if ('passed' in message) {
      this.#passed.push([message, handle!])
      this.#relayPassed()
    } else if ('outlets' in message) this.#applyOutlets(message.outlets, message.scope)
    else if ('answers' in message) worker.asked.get(message.answers)?.(message.value)
    else {
      if ('ready' in message) worker.ready = true
      else {
        worker.open = message.open
        for (const { name, path } of message.open) if (path !== undefined) this.#paths.set(name, path)
      }
      this.#sweep()
      this.#becomeReady()
      this.#relayPassed()
    }
  }

  /**
   * Sends the first worker the connections that other workers have passed on for it, but only once all workers are ready. In a hot restart,
   * the first worker gets its reverse sessions (the connections that gateways behind NAT open) no earlier than that.
   */
  #relayPassed(): void {
    const first = this.#workers.get(1)
    if (this.#isReady && first?.ready)
      for (const [message, handle] of this.#passed.splice(0)) send(first, message, handle, () => handle.close())
    else while (this.#passed.length > (this.#ending ? 0 : supervisorLimits.maxPassed)) this.#passed.shift()![1].close()
  }

  #applyOutlets(settings: OutletSettings | null, scope: string | undefined): void {
    if (this.#ending) return
    const socketName = scope === undefined ? metricsSocket : scopedName(scope, metricsSocket)
    const read = () => this.#status().metrics(scope)
    const onChange = () => {
      const { unboundAddress, freePort } = this.#outlets.get(scope) ?? {}
      for (const worker of this.#workers.values()) send(worker, { outletState: { unboundAddress, freePort }, scope })
    }
    // A restarted worker has missed the earlier messages.
    if (this.#outlets.has(scope)) onChange()
    const outlets =
      this.#outlets.get(scope) ?? new MetricsOutlets({ read, sockets: this.#own, socketName, onChange, logger: this.#options.logger })
    this.#outlets.set(scope, outlets)
    if (settings) return outlets.apply(settings)
    this.#outlets.delete(scope)
    void outlets.close()
  }

  /**
   * Handles a worker's request for a listening socket by sending it the socket. If the socket is not bound yet, one worker at a time is
   * asked to bind it.
   */
  #claimed(worker: Worker, name: string): void {
    // A restarted worker must learn that callers are refused before it accepts a connection.
    if (this.#refusesCallers) send(worker, { refusesCallers: true })
    const handle = this.#handles.get(name)
    const binding = this.#binding.get(name)
    if (handle) send(worker, { granted: name, isInherited: this.#inherited.has(name) }, handle)
    else if (binding) binding.waiting.push(worker)
    else {
      this.#binding.set(name, { by: worker, waiting: [] })
      send(worker, { granted: name })
    }
  }

  /**
   * Handles the result of a worker's attempt to bind a socket. On success, the waiting workers get the socket. If the bind failed, `handle`
   * is undefined, and the next waiting worker is asked to bind.
   */
  #bound(name: string, handle: Handle | undefined): void {
    if (handle) {
      this.#drop(name)
      this.#handles.set(name, handle)
    }
    const waiting = this.#binding.get(name)?.waiting ?? []
    this.#binding.delete(name)
    for (const worker of waiting) this.#claimed(worker, name)
  }

  #drop(name: string, path?: string): void {
    this.#handles.get(name)?.close()
    this.#handles.delete(name)
    if (path !== undefined) this.#paths.delete(name)
    if (path !== undefined && this.#ending !== 'handOver') rmSync(path, { force: true })
  }

  /** Closes sockets that no worker uses. Does nothing while a worker is starting, because that worker may still request them. */
  #sweep(): void {
    if (!this.#ending && !this.#allReady()) return
    const open = new Set([...this.#workers.values()].flatMap(worker => worker.open.map(each => each.name)))
    for (const name of this.#handles.keys()) if (!open.has(name)) this.#drop(name, this.#paths.get(name))
  }

  #allReady(): boolean {
    return this.#workers.size === this.#options.count && [...this.#workers.values()].every(worker => worker.ready)
  }

  #becomeReady(): void {
    if (this.#isReady || !this.#allReady()) return
    this.#isReady = true
    this.#inherited.clear()
    this.#openAdmin().then(() => {
      this.#own.settled()
      this.#settle.resolve()
    }, this.#settle.reject)
  }

  async #openAdmin(): Promise<void> {
    const { admin } = this.#options
    if (admin && !this.#adminServer) this.#adminServer = await startAdminServer(admin, this.#status(), this.#own)
  }

  #status(): AdminSource {
    const each = async <T>(question: Question, none: T, scope?: string) => {
      const workers = [...this.#workers.values()]
      return Promise.all(
        workers.map(async worker => ({ worker, value: ((await this.#ask(worker, question, scope)) as T | undefined) ?? none })),
      )
    }
    return {
      report: this.#options.report,
      metrics: async id => {
        if (id !== undefined) return (await each<MetricsJson[]>('metrics', [], id)).flatMap(({ value }) => value)
        for (const { worker, value } of await each<MetricsJson[]>('metrics', [])) if (value[0]) worker.metrics = value[0]
        const ofWorkers = [...this.#workers.values()].map(worker => worker.metrics)
        return [...ofWorkers, await this.#endedCounters, await this.#registry.getMetricsAsJSON()]
      },
      notReady: async id => {
        if (this.#ending) return this.#ending === 'drain' ? ['draining'] : []
        const missing = (await each('notReady', ['does not answer'], id)).flatMap(({ worker, value }) =>
          value.map(problem => `worker ${worker.index}: ${problem}`),
        )
        return this.#workers.size < this.#options.count ? [...missing, 'a worker is restarting'] : missing
      },
      plan: async id => (await each<unknown>('plan', undefined, id)).find(({ value }) => value !== undefined)?.value,
      certs: async id => ({ workers: (await each<unknown>('certs', undefined, id)).map(({ value }) => value) }),
    }
  }

  #ask(worker: Worker, question: Question, scope: string | undefined): Promise<unknown> {
    return this.#request(worker, id => ({ question, id, scope }), supervisorLimits[this.#outlets.size > 1 ? 'sharedAnswerMs' : 'answerMs'])
  }

  /** Resolves with the worker's response, or with undefined if there is none in time. */
  #request(worker: Worker, message: (id: number) => ToWorker, timeoutMs: number): Promise<unknown> {
    const id = (this.#lastId += 1)
    return new Promise(resolve => {
      const answer = (value: unknown) => {
        clearTimeout(timer)
        worker.asked.delete(id)
        resolve(value)
      }
      const timer = setTimeout(() => answer(undefined), timeoutMs)
      worker.asked.set(id, answer)
      send(worker, message(id))
    })
  }
}

function send({ child }: Worker, message: ToWorker, handle?: Handle, onSent: () => void = () => {}): void {
  // A worker that has just exited is skipped here, and handled by its exit event.
  if (child.connected) child.send(message, handle as unknown as Socket | undefined, {}, onSent)
  else onSent()
}
