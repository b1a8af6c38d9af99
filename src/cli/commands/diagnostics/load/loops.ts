/**
 * Runs load in one of two ways. Closed loop: each sender sends its next request after the response, so a slow target gets fewer requests.
 * Open loop: requests are due at a fixed rate, and latency counts from the due time, including the wait for a sender; a stall therefore
 * shows in all requests that it delayed (no coordinated omission).
 */
import { arrivals, nowMs, type Pacing } from './arrivals.ts'
import { Connection, type Target } from './connection.ts'
import { Http2Connection, StreamSender, type Http2Target } from './http2-streams.ts'
import { Recorder, Samples, type LoadReport, type Run } from './recorder.ts'
import type { Sender } from './sender.ts'

/** The measured part of a run, or its warm-up. It ends at the first of its limits. */
interface Phase {
  durationMs: number
  requests?: number | undefined
  /** Pass a recorder to read the counts during the run. */
  recorder?: Recorder
}

export interface LoopOptions extends Phase {
  connections: number
  /** Runs first on the same connections. The measurement begins, and `onEnd` is called, when its last request has ended. */
  warmUp?: (Phase & { onEnd?: () => void }) | undefined
  /** Ends the run early. In-flight requests are still awaited. */
  signal?: AbortSignal
}

interface OpenLoopOptions extends LoopOptions {
  rate: number
  pacing?: Pacing | undefined
  /** The connections take turns. Otherwise as few as possible are used. */
  usesAll?: boolean
}

type Loop = (senders: readonly Sender[], phase: Phase & { recorder: Recorder }) => Promise<Omit<Run, 'connections' | 'streams'>>

/** Limits the memory of an overloaded open loop. Further due requests count as unanswered. */
const maxWaiting = 1_000_000
const overloaded = 'the request was due, but its response had not arrived; lower --rate, or raise --connections'
const unanswered = { outcome: 'unanswered', reason: overloaded, bodyBytes: 0 } as const
/** Delay after a refused connection, to avoid a busy loop. */
const pauseMs = 100

async function run(target: Target | Http2Target, options: LoopOptions, loop: Loop): Promise<LoadReport> {
  const { connections, warmUp, recorder = new Recorder() } = options
  const senders = sendersOf(target, connections)
  try {
    if (warmUp) await loop(senders, { recorder: new Recorder(), ...warmUp })
    warmUp?.onEnd?.()
    const streams = 'streams' in target ? target.streams : undefined
    return recorder.report({ ...(await loop(senders, { ...options, recorder })), connections, streams })
  } finally {
    for (const each of senders) each.close()
  }
}

/** A connection is opened by its first request. Neighbouring senders have different connections, so that light load is spread, too. */
function sendersOf(target: Target | Http2Target, length: number): Sender[] {
  if (!('streams' in target)) return Array.from({ length }, () => new Connection(target))
  const connections = Array.from({ length }, () => new Http2Connection(target))
  return Array.from({ length: length * target.streams }, (_, i) => new StreamSender(connections[i % length]!))
}

/** Throughput covers late responses, but not the final wait for requests that never get one. */
function secondsOf(startMs: number, sendingEndMs: number, { lastResponseMs }: Recorder): number {
  return (Math.max(sendingEndMs, lastResponseMs) - startMs) / 1000
}

export function closedLoop(target: Target | Http2Target, options: LoopOptions): Promise<LoadReport> {
  return run(target, options, async (senders, { durationMs, requests = Infinity, recorder }) => {
    const startMs = nowMs()
    let [sent, lastSentMs] = [0, startMs]
    const keepSending = (sender: Sender, resolve: () => void): void => {
      const sentMs = nowMs()
      if (sentMs >= startMs + durationMs || sent >= requests || options.signal?.aborted) return resolve()
      sent += 1
      lastSentMs = sentMs
      sender.send(result => {
        recorder.record(result, sentMs, nowMs())
        if (result.outcome === 'connect') setTimeout(keepSending, pauseMs, sender, resolve)
        else keepSending(sender, resolve)
      })
    }
    await Promise.all(senders.map(sender => new Promise<void>(resolve => keepSending(sender, resolve))))
    const endedEarly = sent >= requests || options.signal?.aborted
    return { mode: 'closed', seconds: secondsOf(startMs, endedEarly ? lastSentMs : startMs + durationMs, recorder) }
  })
}

/** `source` provides the due times; tests pass their own. */
export function openLoop(target: Target | Http2Target, options: OpenLoopOptions, source: typeof arrivals = arrivals): Promise<LoadReport> {
  const { rate, pacing = 'poisson', signal } = options
  return run(target, options, async (senders, { requests = Infinity, recorder, ...phase }) => {
    const durationMs = Math.min(phase.durationMs, (requests / rate) * 1000)
    const count = Math.max(1, Math.round((rate * durationMs) / 1000))
    const late = new Samples()
    const queue = new RequestQueue(senders, recorder, { timeoutMs: target.timeoutMs, usesAll: options.usesAll })
    const due = (intendedMs: number): void => {
      late.add(nowMs() - intendedMs)
      queue.add(intendedMs)
    }
    const startMs = signal?.aborted ? nowMs() : await source({ count, durationMs, pacing }, due, signal)
    const sendingEndMs = signal?.aborted ? nowMs() : startMs + durationMs
    await queue.drain()
    return { mode: 'open', rate, seconds: secondsOf(startMs, sendingEndMs, recorder), queued: queue.queued, lateMs: late.latency() }
  })
}

/** Gives each due request to a free sender, or keeps it until one is free. */
class RequestQueue {
  /** The number of requests that had to wait. */
  queued = 0
  readonly #senders: readonly Sender[]
  readonly #idle: Sender[]
  readonly #recorder: Recorder
  readonly #options: { timeoutMs: number; usesAll: boolean | undefined }
  /** The due times of the waiting requests begin at `#first`. */
  readonly #waiting: number[] = []
  #first = 0
  #onIdle: (() => void) | undefined

  constructor(senders: readonly Sender[], recorder: Recorder, options: { timeoutMs: number; usesAll: boolean | undefined }) {
    this.#senders = senders
    this.#idle = [...senders]
    this.#recorder = recorder
    this.#options = options
  }

  add(intendedMs: number): void {
    const sender = this.#options.usesAll ? this.#idle.shift() : this.#idle.pop()
    if (sender) return this.#send(sender, intendedMs)
    this.queued += 1
    if (this.#waiting.length < maxWaiting) this.#waiting.push(intendedMs)
    else this.#recorder.record(unanswered, intendedMs, intendedMs + this.#options.timeoutMs)
  }

  /** Waits until all requests have ended. Those that remain after one more timeout are recorded as unanswered. */
  async drain(): Promise<void> {
    if (this.#idle.length === this.#senders.length) return
    // The pause lets the last request that was sent on time reach its own timeout first.
    const timer = setTimeout(() => this.#giveUp(), this.#options.timeoutMs + pauseMs)
    await new Promise<void>(resolve => (this.#onIdle = resolve))
    clearTimeout(timer)
  }

  #giveUp(): void {
    for (const intendedMs of this.#waiting.splice(this.#first)) this.#recorder.record(unanswered, intendedMs, nowMs())
    for (const each of this.#senders) each.fail(unanswered.outcome, unanswered.reason)
  }

  #send(sender: Sender, intendedMs: number): void {
    sender.send(result => {
      this.#recorder.record(result, intendedMs, nowMs())
      if (result.outcome === 'connect') setTimeout(() => this.#release(sender), pauseMs)
      else this.#release(sender)
    })
  }

  #release(sender: Sender): void {
    if (this.#first < this.#waiting.length) return this.#send(sender, this.#waiting[this.#first++]!)
    this.#waiting.length = this.#first = 0
    this.#idle.push(sender)
    if (this.#idle.length === this.#senders.length) this.#onIdle?.()
  }
}
