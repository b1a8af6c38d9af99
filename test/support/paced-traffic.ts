/**
 * Sends traffic at a constant rate while a test changes the mesh: GET and POST requests on kept-alive connections, and tunnels that send data and wait for the
 * echo. A request fails if it gets a wrong response, is reset, or misses its latency target (speed.ts). There are no retries. Requests that are only late because this
 * process was stalled (own-stalls.ts), or because all of its connections were in use, are counted separately.
 */
import { Agent } from 'node:http'
import { connect, type Socket } from 'node:net'
import { isDeep } from './deep.ts'
import { OwnStalls } from './own-stalls.ts'
import { call, type Answer } from './processes.ts'
import { isTimed, targetMs } from './speed.ts'
import { eventually } from './until.ts'

export interface Pace {
  perSecond: number
  connections: number
  tunnels: number
}
/** The rate at which no request may fail. Half of it is used if traffic flows in both directions. */
export const fullPace: Pace = { perSecond: 500, connections: 32, tunnels: 4 }
export const halfPace: Pace = { perSecond: 250, connections: 16, tunnels: 2 }

export interface PacedOptions {
  /** Targets of requests, in turns; empty for no requests. */
  httpPorts: number[]
  /** Port of a server that echoes in capitals; undefined for no tunnels. */
  tunnelPort?: number | undefined
  /** Port of the application itself, for the control stream. */
  appPort?: number | undefined
  pace?: Pace
  isRight?: (answer: Answer, body: string) => boolean
}

/** Results of a period of traffic. */
export interface TrafficReport {
  what: string
  beganMs: number
  sent: number
  /** Requests with a wrong response, reset, or late because of the mesh. */
  failed: string[]
  /** Requests that were late only because this process was stalled. */
  lateHere: number
  /** Requests that waited longer than a second for one of our own connections: the rate is too high for their number. */
  queued: number
  /** The longest stalls of this process and of the control stream. */
  own: { loopMs: number; controlMs: number }
  /** Start time of the last failed request, since the beginning of the period. */
  lastFailedMs: number
  slowestMs: number
  /** Exchanges over tunnels, failed ones, and tunnels that ended between two exchanges. */
  exchanges: number
  broken: string[]
  ended: number
}

/** A request that takes longer than this has failed. */
const lateMs = targetMs(1000)
/** The full rate occupies a processor, so only deep and timed runs use it. */
const maxPerSecond = isDeep || isTimed ? Infinity : 100
/** In a timed run, the requests of this many seconds may wait for a connection. */
const timedBacklogS = 5
/** Interval between exchanges over a tunnel. */
const exchangeMs = 50

export class PacedTraffic {
  readonly #options: Required<Omit<PacedOptions, 'tunnelPort' | 'appPort'>>
  readonly #stalls: OwnStalls
  readonly #agents: Agent[]
  readonly #open = new Set<Promise<void>>()
  readonly #tunnels: Promise<void>[]
  readonly #timer: NodeJS.Timeout
  readonly #begunMs = performance.now()
  #due = 0
  #over = false
  #isPaused = false
  #now: TrafficReport = stretch('before')

  constructor(options: PacedOptions) {
    const pace = options.pace ?? fullPace
    const { httpPorts, tunnelPort, appPort, isRight = isFine } = options
    this.#options = { isRight, httpPorts, pace }
    this.#stalls = new OwnStalls(appPort)
    // First in, first out, so that no connection is idle until the other side closes it.
    const perPort = Math.ceil(pace.connections / Math.max(1, httpPorts.length))
    this.#agents = httpPorts.map(() => new Agent({ keepAlive: true, maxSockets: perPort, scheduling: 'fifo' }))
    for (let i = 0; i < pace.connections && httpPorts.length > 0; i += 1) this.#send()
    const perSecond = Math.min(pace.perSecond, maxPerSecond)
    // A busy machine gets a lower rate, not a growing queue. A timed run keeps its rate through a pause of the mesh, to count the delays.
    const maxOpen = isTimed ? perSecond * timedBacklogS : 2 * pace.connections
    this.#timer = setInterval(() => {
      const wanted = httpPorts.length === 0 ? 0 : ((performance.now() - this.#begunMs) / 1000) * perSecond
      while (this.#due < wanted) {
        if (!this.#isPaused && this.#open.size < maxOpen) this.#send()
        else this.#due += 1
      }
    }, 5)
    this.#tunnels = Array.from({ length: tunnelPort === undefined ? 0 : pace.tunnels }, (_, i) => this.#runTunnel(tunnelPort!, i))
  }

  /** Runs `action` during traffic. Resolves when all requests sent meanwhile, and for `afterMs` more, have ended: at least 100. */
  async during(what: string, action: (mine: TrafficReport) => Promise<void>, afterMs = 500): Promise<TrafficReport> {
    const mine = (this.#now = stretch(what))
    this.#stalls.longest()
    await action(mine)
    await pause(afterMs)
    const hasTraffic = () => (this.#agents.length === 0 || mine.sent > 100) && (this.#tunnels.length === 0 || mine.exchanges > 10)
    await eventually(hasTraffic)
    const under = [...this.#open]
    this.#now = stretch(`after ${what}`)
    await Promise.all(under)
    mine.own = this.#stalls.longest()
    return mine
  }

  /** Runs `action` at an instant without a request in flight. */
  async betweenRequests(action: () => void): Promise<void> {
    this.#isPaused = true
    await Promise.all(this.#open)
    action()
    this.#isPaused = false
  }

  /** Number of requests in flight. */
  get inFlight(): number {
    return this.#open.size
  }

  /** Waits until no request has failed for a second, because new processes are slow. Returns false on timeout. */
  async settled(withinMs = targetMs(30_000)): Promise<boolean> {
    const endsMs = performance.now() + withinMs
    while (performance.now() < endsMs) {
      const { failed, broken } = await this.during('settling', () => pause(1000), 0)
      if (failed.length + broken.length === 0) return true
    }
    return false
  }

  async stop(): Promise<void> {
    this.#over = true
    clearInterval(this.#timer)
    this.#stalls.stop()
    await Promise.all([...this.#open, ...this.#tunnels])
    for (const agent of this.#agents) agent.destroy()
  }

  #send(): void {
    const { httpPorts, isRight } = this.#options
    const number = this.#due
    this.#due += 1
    const mine = this.#now
    mine.sent += 1
    const body = number % 2 === 1 ? `body of ${number}` : ''
    const turn = number % httpPorts.length
    const dueMs = performance.now()
    let began = dueMs
    const what = `${body === '' ? 'GET' : 'POST'} /${number}`
    const one = call(httpPorts[turn]!, `/${number}`, {
      ...(body === '' ? {} : { method: 'POST', body }),
      agent: this.#agents[turn]!,
      timeoutMs: targetMs(10_000),
      onSocket: () => (began = performance.now()),
    })
      .then(
        answer =>
          isRight(answer, body) ? '' : `${answer.status} ${answer.text.slice(0, 120)} (${String(answer.headers['server'] ?? 'no')} server)`,
        (error: Error) => error.message,
      )
      .then(problem => {
        const tookMs = performance.now() - began
        mine.slowestMs = Math.max(mine.slowestMs, Math.round(tookMs))
        const isLate = problem === '' && tookMs > lateMs
        const lostMs = isLate ? Math.round(this.#stalls.within(began, began + tookMs)) : 0
        const isLateHere = isLate && tookMs - lostMs <= lateMs
        if (isLateHere) mine.lateHere += 1
        if (began - dueMs > lateMs) mine.queued += 1
        const failure = isLate && !isLateHere ? `late, ${Math.round(tookMs)} ms (${lostMs} of them here)` : problem
        if (failure !== '') {
          const atMs = Math.round(began - mine.beganMs)
          mine.failed.push(`${what} at ${atMs} ms: ${failure}`)
          mine.lastFailedMs = Math.max(mine.lastFailedMs, atMs)
        }
        this.#open.delete(one)
      })
    this.#open.add(one)
  }

  /** Time left before a request that began at `beganMs` is late. Stalls of this process do not count. */
  #leftMs(beganMs: number): number {
    const nowMs = performance.now()
    return lateMs - (nowMs - beganMs) + this.#stalls.within(beganMs, nowMs)
  }

  async #runTunnel(port: number, tunnel: number): Promise<void> {
    let socket: TunnelEnd | undefined
    for (let i = 0; !this.#over; i += 1) {
      const mine = this.#now
      if (socket === undefined || socket.state !== 'open') {
        if (socket?.state === 'ended') mine.ended += 1
        else if (socket !== undefined) mine.broken.push(`tunnel ${tunnel}: ${socket.state} between two exchanges`)
        socket = new TunnelEnd(port)
      }
      mine.exchanges += 1
      const beganMs = performance.now()
      const problem = await socket.exchange(`tunnel ${tunnel} says ${i}`, () => this.#leftMs(beganMs))
      if (problem === '' && performance.now() - beganMs > lateMs) mine.lateHere += 1
      if (problem !== '') {
        mine.broken.push(`tunnel ${tunnel}: ${problem}`)
        socket.destroy()
        socket = undefined
      }
      await pause(exchangeMs)
    }
    socket?.destroy()
  }
}

/** One end of a tunnel. */
class TunnelEnd {
  /** `open`, `ended`, or an error message. */
  state = 'open'
  readonly #socket: Socket
  #heard = ''
  #listen: () => void = () => {}

  constructor(port: number) {
    this.#socket = connect({ port, host: '127.0.0.1', noDelay: true })
    this.#socket.on('data', (chunk: Buffer) => {
      this.#heard += chunk.toString()
      this.#listen()
    })
    this.#socket.on('error', (error: NodeJS.ErrnoException) => {
      this.state = error.code ?? error.message
    })
    this.#socket.on('close', () => {
      if (this.state === 'open') this.state = 'ended'
      this.#listen()
    })
  }

  /** Returns an empty text if the echo arrived in time. `leftMs` returns the time left. */
  exchange(text: string, leftMs: () => number): Promise<string> {
    const wanted = text.toUpperCase()
    this.#heard = ''
    return new Promise(resolve => {
      const finish = (problem: string) => {
        clearTimeout(timer)
        this.#listen = () => {}
        resolve(problem)
      }
      let timer: NodeJS.Timeout | undefined
      const wait = () => {
        const left = leftMs()
        if (left > 0) timer = setTimeout(wait, left)
        else finish('no answer in time')
      }
      wait()
      this.#listen = () => {
        if (this.#heard === wanted) finish('')
        else if (!wanted.startsWith(this.#heard)) finish(`a wrong answer: ${this.#heard}`)
        else if (this.state !== 'open') finish(`${this.state} in the middle of an exchange`)
      }
      this.#socket.write(text)
      this.#listen()
    })
  }

  destroy(): void {
    this.#socket.destroy()
  }
}

function stretch(what: string): TrafficReport {
  const beganMs = performance.now()
  const own = { loopMs: 0, controlMs: 0 }
  return {
    what,
    beganMs,
    sent: 0,
    failed: [],
    lateHere: 0,
    queued: 0,
    own,
    lastFailedMs: 0,
    slowestMs: 0,
    exchanges: 0,
    broken: [],
    ended: 0,
  }
}

const isFine = ({ status }: Answer) => status >= 200 && status < 300

function pause(ms: number): Promise<void> {
  return new Promise(resolve => setTimeout(resolve, ms))
}
