/** Staggered connection attempts (RFC 8305 5). Unlike with Node's `autoSelectFamily`, a slow attempt continues while the next ones run. */
import type { Socket } from 'node:net'
import type { Clock, Timer } from '../clock.ts'

export interface Connected {
  socket: Socket
  /** Duration of the TCP handshake, or of the CONNECT exchange with a proxy. */
  connectMs: number
}

export type Attempt = (signal: AbortSignal) => Promise<Connected>

/**
 * Starts each attempt `delayMs` after the previous one, or as soon as one fails. The first connection wins and aborts the others. If all fail, rejects
 * with the error of the first attempt.
 */
export function race(attempts: readonly Attempt[], delayMs: number, clock: Clock, signal: AbortSignal): Promise<Connected> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted()
    const running = new Set<AbortController>()
    const errors: Error[] = []
    let started = 0
    let timer: Timer | undefined
    const stop = () => {
      timer?.cancel()
      signal.removeEventListener('abort', onAbort)
      for (const each of running) each.abort()
      running.clear()
    }
    const fail = (error: Error) => {
      stop()
      reject(error)
    }
    const onAbort = () => fail(signal.reason as Error)
    const startNext = () => {
      const index = started++
      const controller = new AbortController()
      running.add(controller)
      timer?.cancel()
      if (started < attempts.length) timer = clock.after(delayMs, startNext)
      attempts[index]!(controller.signal).then(
        connected => {
          if (!running.delete(controller)) return void connected.socket.destroy()
          stop()
          resolve(connected)
        },
        (error: Error) => {
          if (!running.delete(controller)) return
          errors[index] = error
          if (started < attempts.length) startNext()
          else if (running.size === 0) fail(errors[0]!)
        },
      )
    }
    signal.addEventListener('abort', onAbort)
    startNext()
  })
}
