// Continuous requests while a test changes the mesh. Some clients keep their connection, others open a new one for each request; they read and write in
// turns. All wrong responses are recorded with the reason.
import { Agent } from 'node:http'
import { isDeep } from './deep.ts'
import { call } from './processes.ts'
import { isTimed } from './speed.ts'
import { until } from './until.ts'

/** Asks the app to delay each response, so that requests are always in flight without occupying a processor. */
const headers: Record<string, string> = isDeep || isTimed ? {} : { 'x-delay-ms': '40' }

export interface TrafficOptions {
  /** Number of clients of each kind. */
  keepAlive: number
  fresh: number
  /** Returns true for a correct response. */
  isRight?: (answer: { status: number; json: unknown }, body: string) => boolean
}

export class SteadyTraffic {
  readonly failures: string[] = []
  done = 0
  readonly #port: number
  readonly #options: TrafficOptions
  readonly #agents: Agent[] = []
  readonly #callers: Promise<void>[]
  #over = false

  constructor(port: number, options: TrafficOptions) {
    this.#port = port
    this.#options = options
    const agents = Array.from({ length: options.keepAlive }, () => new Agent({ keepAlive: true, maxSockets: 1 }))
    this.#agents.push(...agents)
    this.#callers = [...agents, ...Array.from({ length: options.fresh }, () => undefined)].map((agent, i) => this.#call(agent, i))
  }

  /** Resolves when this many requests are done. Has no timeout. */
  async reached(count: number): Promise<void> {
    while (this.done < count) {
      const { done } = this
      await until(`one more request after ${done} of ${count}`, async () => this.done > done, undefined, 20)
    }
  }

  async end(): Promise<void> {
    this.#over = true
    await Promise.all(this.#callers)
    for (const agent of this.#agents) agent.destroy()
  }

  async #call(agent: Agent | undefined, caller: number): Promise<void> {
    for (let i = 0; !this.#over; i += 1) {
      const body = i % 4 === 3 ? `caller ${caller} says ${i}` : ''
      const path = `/${caller}/${i}`
      const what = `${body === '' ? 'GET' : 'POST'} ${path} ${agent ? 'kept alive' : 'on a new connection'}`
      try {
        const answer = await call(this.#port, path, {
          headers,
          ...(body === '' ? {} : { method: 'POST', body }),
          ...(agent ? { agent } : {}),
        })
        const isRight = this.#options.isRight ?? (({ status }) => status === 200)
        if (!isRight(answer, body)) this.failures.push(`${what}: ${answer.status} ${answer.text.slice(0, 100)}`)
      } catch (error) {
        this.failures.push(`${what}: ${(error as Error).message}`)
      }
      this.done += 1
    }
  }
}
