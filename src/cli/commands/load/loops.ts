/**
 * Runs load in one of two ways. Closed loop: each connection sends its next request after the response, so a slow target gets fewer requests. Open loop: requests
 * are due at a fixed rate, and latency counts from the due time, including the wait for a connection; a stall therefore shows in all requests that it delayed
 * (no coordinated omission).
 */
import { arrivals, nowMs } from './arrivals.ts'
import { Connection, type Target } from './connection.ts'
import { Recorder, Samples, type LoadReport } from './recorder.ts'

export interface Wish {
  connections: number
  durationMs: number
  /** Pass a recorder to read the counts during the run. */
  recorder?: Recorder
  /** Ends the run early. Open requests are still awaited. */
  signal?: AbortSignal
}

/** Limits the memory of an overloaded open loop. Further due requests count as unanswered. */
const maxWaiting = 1_000_000
const overloaded = 'the request was due, but its response had not arrived; lower --rate, or raise --connections'
/** Delay after a refused connection, to avoid a busy loop. */
const pauseMs = 100

export async function closedLoop(
  target: Target,
  { connections, durationMs, recorder = new Recorder(), signal }: Wish,
): Promise<LoadReport> {
  const startMs = nowMs()
  const endMs = startMs + durationMs
  const all = Array.from({ length: connections }, () => new Connection(target))
  await Promise.all(
    all.map(
      connection =>
        new Promise<void>(resolve => {
          const next = (): void => {
            const sentMs = nowMs()
            if (sentMs >= endMs || signal?.aborted) return resolve()
            connection.send((outcome, reason) => {
              recorder.record(outcome, nowMs() - sentMs, reason)
              if (outcome === 'connect') setTimeout(next, pauseMs)
              else next()
            })
          }
          next()
        }),
    ),
  )
  const seconds = (nowMs() - startMs) / 1000
  all.forEach(each => each.close())
  return recorder.report({ mode: 'closed', connections, seconds })
}

/** With `usesAll`, the connections take turns; otherwise as few as possible are used. `source` provides the due times; tests pass their own. */
export async function openLoop(
  target: Target,
  { connections, durationMs, rate, usesAll, recorder = new Recorder(), signal }: Wish & { rate: number; usesAll?: boolean },
  source: typeof arrivals = arrivals,
): Promise<LoadReport> {
  const startMs = nowMs()
  const late = new Samples()
  const idle = Array.from({ length: connections }, () => new Connection(target))
  const all = [...idle]
  const waiting: number[] = []
  let first = 0
  let open = 0
  let settled = (): void => undefined

  const send = (connection: Connection, intendedMs: number): void => {
    open += 1
    connection.send((outcome, reason) => {
      recorder.record(outcome, nowMs() - intendedMs, reason)
      open -= 1
      if (outcome === 'connect') setTimeout(() => take(connection), pauseMs)
      else take(connection)
    })
  }
  const take = (connection: Connection): void => {
    if (first < waiting.length) {
      send(connection, waiting[first]!)
      first += 1
      return
    }
    waiting.length = first = 0
    idle.push(connection)
    if (open === 0) settled()
  }

  await source({ rate, durationMs, signal }, intendedMs => {
    late.add(nowMs() - intendedMs)
    const connection = usesAll ? idle.shift() : idle.pop()
    if (connection) send(connection, intendedMs)
    else if (waiting.length < maxWaiting) waiting.push(intendedMs)
    else recorder.record('unanswered', 0, overloaded)
  })
  const seconds = (signal?.aborted ? nowMs() - startMs : durationMs) / 1000
  if (open > 0 || first < waiting.length) {
    await new Promise<void>(resolve => {
      const timer = setTimeout(resolve, target.timeoutMs)
      settled = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }
  const unanswered = open + (waiting.length - first)
  for (let i = 0; i < unanswered; i++) recorder.record('unanswered', 0, overloaded)
  // A connection that pauses after a refusal must find nothing more to send.
  waiting.length = 0
  all.forEach(each => each.close())
  return recorder.report({ mode: 'open', connections, rate, seconds, lateMs: late.latency() })
}
