/**
 * TCP keep-alive that refreshes NAT entries and finds dead hosts, but outlasts a network outage.
 *
 * Before 26.4, Node always sends ten probes a second apart, so an outage of 10 s could close a quiet connection. On Linux the probes are therefore paced
 * here: keep-alive is enabled for half a second in every ten. The kernel probes at once if the connection has been idle long enough, and keeps its count
 * of unanswered probes while keep-alive is off. Other systems restart the idle time instead, so there it stays enabled.
 */
import { ChurnMap } from '../collections/churn.ts'

/** Idle time before a probe. A NAT may forget a connection after 30 s. */
const idleMs = { usual: 55_000, throughNat: 15_000 }
const probeIntervalMs = 10_000
const probes = 10
/**
 * How long keep-alive stays enabled for a socket in each interval. It is shorter than Node's own probe interval, so that each turn sends
 * one probe.
 */
const turnMs = 500
const isPaced = process.platform === 'linux'

interface ProbingSocket {
  readonly destroyed: boolean
  on(event: 'close', listener: () => void): unknown
  setKeepAlive(enable: boolean, idleMs?: number, intervalMs?: number, count?: number): unknown
}

/** Sockets are spread over the turns, to avoid bursts of probes and system calls. */
const turns = probeIntervalMs / turnMs
const sockets = new ChurnMap<ProbingSocket, { afterMs: number; turn: number }>()
let added = 0
let currentTurn = 0
let timer: NodeJS.Timeout | undefined

/** Enables TCP keep-alive. Only the first call for a socket counts. */
export function keepAlive(socket: ProbingSocket, mayCrossNat = false): void {
  const afterMs = mayCrossNat ? idleMs.throughNat : idleMs.usual
  if (!isPaced) return enable(socket, afterMs)
  if (socket.destroyed || sockets.has(socket)) return
  sockets.set(socket, { afterMs, turn: added++ % turns })
  socket.on('close', forget)
  timer ??= setInterval(nextTurn, turnMs).unref()
}

function enable(socket: ProbingSocket, afterMs: number): void {
  socket.setKeepAlive(true, afterMs, probeIntervalMs, probes)
}

function forget(this: ProbingSocket): void {
  sockets.delete(this)
}

function nextTurn(): void {
  const previousTurn = currentTurn
  currentTurn = (currentTurn + 1) % turns
  for (const [socket, { afterMs, turn }] of sockets) {
    if (turn === currentTurn) enable(socket, afterMs)
    else if (turn === previousTurn) socket.setKeepAlive(false)
  }
  if (sockets.size > 0) return
  clearInterval(timer)
  timer = undefined
}
