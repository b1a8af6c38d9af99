/** Staggered connection attempts (RFC 8305 5). Unlike with Node's `autoSelectFamily`, a slow attempt continues while the next ones run. */
import type { Socket } from 'node:net'
import { systemClock, type Clock, type Timer } from '../clock.ts'

export interface DialRace<Target, Connection> {
  /** The next target to dial, if there is one. */
  next(): Target | undefined
  /** Opens a connection to the target. Resolves with undefined if that fails. */
  dial(target: Target): Promise<Connection | undefined>
  /** How long this dial runs before the next one starts. Undefined means until it has ended. */
  headStartMs(target: Target): number | undefined
  /** Called for a target whose dial lost to one that began later. */
  overtaken?(target: Target): void
  /** Takes over a connection that was opened after the winner. */
  surplus(connection: Connection): void
}

/** Returns the Connection Attempt Delay of RFC 8305, plus the `roundTrips` that the dial is known to need. */
export function headStartMs(rttMs: number | undefined, roundTrips: number): number {
  return 250 + (Number.isFinite(rttMs) ? rttMs! * roundTrips : 0)
}

/** Dials targets until one connects. The next dial begins when one fails, or when the last one has used its head start. */
export function raceDials<Target, Connection>(dials: DialRace<Target, Connection>, clock = systemClock): Promise<Connection | undefined> {
  return new Promise((resolve, reject) => {
    const running: Target[] = []
    let timer: Timer | undefined
    let isWon = false
    const finished = (target: Target, connection: Connection | undefined) => {
      if (isWon) return connection === undefined ? undefined : dials.surplus(connection)
      const at = running.indexOf(target)
      running.splice(at, 1)
      if (connection === undefined) return startNext()
      isWon = true
      timer?.cancel()
      for (const slower of running.slice(0, at)) dials.overtaken?.(slower)
      return resolve(connection)
    }
    const startNext = (): void => {
      timer?.cancel()
      const target = dials.next()
      if (target === undefined) return running.length === 0 ? resolve(undefined) : undefined
      running.push(target)
      const delayMs = dials.headStartMs(target)
      if (delayMs !== undefined) timer = clock.after(delayMs, startNext)
      dials
        .dial(target)
        .then(connection => finished(target, connection))
        .catch(reject)
    }
    startNext()
  })
}

export interface Connected {
  socket: Socket
  /** Duration of the TCP handshake, or of the CONNECT exchange with a proxy. */
  connectMs: number
}

export type Attempt<Connection = Connected> = (signal: AbortSignal) => Promise<Connection>

/** Races a fixed list of attempts. The first connection aborts the others. If all fail, rejects with the error of the first attempt. */
export async function race<Connection extends { socket: Socket }>(
  attempts: readonly Attempt<Connection>[],
  delayMs: number,
  clock: Clock,
  signal?: AbortSignal,
): Promise<Connection> {
  signal?.throwIfAborted()
  const [waiting, errors, running] = [[...attempts], new Map<unknown, unknown>(), new Set<AbortController>()]
  const surplus = ({ socket }: Connection) => void socket.destroy()
  const dial = (attempt: Attempt<Connection>) => {
    const controller = new AbortController()
    running.add(controller)
    return attempt(controller.signal)
      .catch((error: unknown) => void errors.set(attempt, error))
      .finally(() => running.delete(controller))
  }
  const won = raceDials(
    { next: () => waiting.shift(), dial, headStartMs: () => (waiting.length > 0 ? delayMs : undefined), surplus },
    clock,
  )
  let onAbort = () => {}
  try {
    // An attempt may ignore its signal, as a DNS lookup does.
    const connection = await new Promise<Connection | undefined>((resolve, reject) => {
      onAbort = () => {
        waiting.length = 0
        reject(signal!.reason as Error)
        won.then(late => late && surplus(late), reject)
      }
      signal?.addEventListener('abort', onAbort)
      won.then(resolve, reject)
    })
    if (connection === undefined) throw errors.get(attempts[0])
    return connection
  } finally {
    signal?.removeEventListener('abort', onAbort)
    for (const each of running) each.abort()
  }
}
