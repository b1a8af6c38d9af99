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
}

/** Time to wait for responses after the last request was due. */
const settleMs = 5000
/** Delay after a refused connection, to avoid a busy loop. */
const pauseMs = 100

export async function closedLoop(target: Target, { connections, durationMs }: Wish): Promise<LoadReport> {
  const recorder = new Recorder()
  const startMs = nowMs()
  const endMs = startMs + durationMs
  const all = Array.from({ length: connections }, () => new Connection(target))
  await Promise.all(
    all.map(
      connection =>
        new Promise<void>(resolve => {
          const next = (): void => {
            const sentMs = nowMs()
            if (sentMs >= endMs) return resolve()
            connection.send(outcome => {
              recorder.record(outcome, nowMs() - sentMs)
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
  { connections, durationMs, rate, usesAll }: Wish & { rate: number; usesAll?: boolean },
  source: typeof arrivals = arrivals,
): Promise<LoadReport> {
  const recorder = new Recorder()
  const late = new Samples()
  const idle = Array.from({ length: connections }, () => new Connection(target))
  const all = [...idle]
  const waiting: number[] = []
  let first = 0
  let open = 0
  let settled = (): void => undefined

  const send = (connection: Connection, intendedMs: number): void => {
    open += 1
    connection.send(outcome => {
      recorder.record(outcome, nowMs() - intendedMs)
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

  await source({ rate, durationMs }, intendedMs => {
    late.add(nowMs() - intendedMs)
    const connection = usesAll ? idle.shift() : idle.pop()
    if (connection) send(connection, intendedMs)
    else waiting.push(intendedMs)
  })
  if (open > 0 || first < waiting.length) {
    await new Promise<void>(resolve => {
      const timer = setTimeout(resolve, settleMs)
      settled = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }
  const unanswered = open + (waiting.length - first)
  for (let i = 0; i < unanswered; i++) recorder.record('unanswered', 0)
  all.forEach(each => each.close())
  return recorder.report({ mode: 'open', connections, rate, seconds: durationMs / 1000, lateMs: late.latency() })
}
