/** Dials endpoints until one connects. The next dial begins when the last one fails or takes too long; the slow one continues beside it. */
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'

export interface DialRace<Connection> {
  /** The next endpoint to dial, if there is one. */
  next(): Endpoint | undefined
  /** Resolves with undefined if it fails. */
  dial(endpoint: Endpoint): Promise<Connection | undefined>
  /** How long this dial runs alone; undefined for as long as it takes. */
  headStartMs(endpoint: Endpoint): number | undefined
  /** A dial that began later has won. */
  overtaken(endpoint: Endpoint): void
  /** Takes over a connection that was opened after the winner. */
  surplus(connection: Connection): void
}

/** RFC 8305's delay, plus the `roundTrips` that the dial is known to need. */
export function headStartMs(rttMs: number | undefined, roundTrips: number): number {
  return 250 + (Number.isFinite(rttMs) ? rttMs! * roundTrips : 0)
}

export function raceDials<Connection>(race: DialRace<Connection>): Promise<Connection | undefined> {
  return new Promise((resolve, reject) => {
    const running: Endpoint[] = []
    let timer: NodeJS.Timeout | undefined
    let isWon = false
    const finished = (endpoint: Endpoint, connection: Connection | undefined) => {
      if (isWon) return connection === undefined ? undefined : race.surplus(connection)
      const at = running.indexOf(endpoint)
      running.splice(at, 1)
      if (connection === undefined) return startNext()
      isWon = true
      clearTimeout(timer)
      for (const earlier of running.slice(0, at)) race.overtaken(earlier)
      return resolve(connection)
    }
    const startNext = (): void => {
      clearTimeout(timer)
      const endpoint = race.next()
      if (endpoint === undefined) return running.length === 0 ? resolve(undefined) : undefined
      running.push(endpoint)
      const delayMs = race.headStartMs(endpoint)
      if (delayMs !== undefined) timer = setTimeout(startNext, delayMs).unref()
      race
        .dial(endpoint)
        .then(connection => finished(endpoint, connection))
        .catch(reject)
    }
    startNext()
  })
}
