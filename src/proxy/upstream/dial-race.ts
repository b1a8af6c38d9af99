/** Dials endpoints until one connects. The next dial begins when the last one fails or takes too long; the slow one continues beside it. */
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'

export interface DialRace<Connection> {
  /** The next endpoint to dial, if there is one. */
  next(): Endpoint | undefined
  /** Opens a connection to the endpoint. Resolves with undefined if that fails. */
  dial(endpoint: Endpoint): Promise<Connection | undefined>
  /** How long this dial runs before the next one starts. Undefined means until it has ended. */
  headStartMs(endpoint: Endpoint): number | undefined
  /** Called for an endpoint whose dial lost to one that began later. */
  overtaken(endpoint: Endpoint): void
  /** Takes over a connection that was opened after the winner. */
  surplus(connection: Connection): void
}

/** Returns the Connection Attempt Delay of RFC 8305, plus the `roundTrips` that the dial is known to need. */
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
