/**
 * Reports an agentless node to the server: at once after a change, and every few seconds as a heartbeat. While no server responds, it keeps
 * trying; the first successful report registers everything again.
 */
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { Backoff } from '../lib/time/backoff.ts'
import { MeshError, messageOf } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import { encode } from '../lib/shape.ts'
import { InternalClient } from '../api-client/internal-client.ts'
import { clockHeader, internalApi, proxyReportMs } from '../wire/proxies/internal-api.ts'
import { ProxyNodeReport, checkCausesHeader, encodeCauses } from '../wire/proxies/proxy-node-report.ts'

const timeoutMs = 5000

export interface NodeReportsOptions {
  server: AgentAddress
  logger: Logger
  /** Returns the node's current name and state. */
  current: () => { name: string; report: ProxyNodeReport }
  /** Called if another node has the name. Return true if `current` now has a new name. */
  onTaken: () => boolean
}

export class NodeReports {
  readonly #options: NodeReportsOptions
  readonly #client: InternalClient
  readonly #backoff = new Backoff({ firstMs: 250, maxMs: 5000, jitter: 0.5 })
  #request = new AbortController()
  #stopped = false
  #timer: NodeJS.Timeout | undefined
  #sending: Promise<void> | undefined
  #again = false
  /** Why the last report failed; empty after a success. */
  problem = ''

  constructor(options: NodeReportsOptions) {
    this.#options = options
    this.#client = new InternalClient(options.server, { keepAlive: true })
  }

  /** Sends one report. Throws if it is refused or no server answers. */
  async send(): Promise<void> {
    const { name, report } = this.#options.current()
    const request = (this.#request = new AbortController())
    const timer = setTimeout(() => request.abort(), timeoutMs)
    try {
      await this.#client.put(internalApi.proxyNode(name), encode(ProxyNodeReport, report), request.signal, {
        [clockHeader]: String(Date.now()),
        [checkCausesHeader]: encodeCauses(report),
      })
    } catch (error) {
      if (!request.signal.aborted) throw error
      throw new MeshError('unavailable', `no answer from the server within ${timeoutMs / 1000} s`, { cause: error })
    } finally {
      clearTimeout(timer)
    }
  }

  /** Starts the periodic reports. */
  start(firstMs = proxyReportMs): void {
    this.#schedule(firstMs)
  }

  /** Sends a report soon, because the node has changed. */
  changed(): void {
    if (this.#timer === undefined && this.#sending === undefined) return
    if (this.#sending) this.#again = true
    // After a failure, leave the backoff timer alone: the next attempt is due soon.
    else if (this.problem === '') this.#schedule(0)
  }

  /** Stops reporting. Resolves when no report is in flight any more. */
  async stop(): Promise<void> {
    this.#stopped = true
    this.#request.abort()
    clearTimeout(this.#timer)
    await this.#sending
  }

  /** Removes the node from the catalog. Call `stop` first. */
  async remove(): Promise<void> {
    const { name, report } = this.#options.current()
    const gone = encode(ProxyNodeReport, { ...report, services: [], checks: [] })
    await this.#client.put(internalApi.proxyNode(name), gone, AbortSignal.timeout(timeoutMs))
  }

  close(): void {
    this.#client.close()
  }

  #schedule(ms: number): void {
    clearTimeout(this.#timer)
    if (this.#stopped) return
    this.#timer = setTimeout(() => {
      this.#sending = this.#repeat().finally(() => {
        this.#sending = undefined
      })
    }, ms)
    this.#timer.unref()
  }

  async #repeat(): Promise<void> {
    const { logger } = this.#options
    this.#again = false
    try {
      await this.send()
      if (this.problem !== '') logger.info('registered again')
      this.problem = ''
      this.#backoff.reset()
      this.#schedule(this.#again ? 0 : proxyReportMs)
    } catch (error) {
      if (this.#stopped) return
      if (error instanceof MeshError && error.code === 'conflict' && this.#options.onTaken()) return this.#schedule(0)
      const problem = messageOf(error)
      if (problem !== this.problem)
        logger.warn({ problem }, 'the server did not accept the report of this node; the proxy keeps serving, and retries')
      this.problem = problem
      this.#schedule(this.#backoff.nextMs())
    }
  }
}
