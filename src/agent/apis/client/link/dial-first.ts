/**
 * Connects to the first of several servers that answers. A frozen server accepts the connection and stays silent, so the next one is
 * dialled in parallel.
 */
import type { TLSSocket } from 'node:tls'
import { systemClock } from '../../../../lib/clock.ts'
import { pause } from '../../../../lib/time/abort.ts'
import { dial, firstHeadStartMs, type ServerAddress, type ServerTrust } from './dial.ts'

export interface DialledServer {
  address: ServerAddress
  socket: TLSSocket
}

/** Dials in the given order. Returns undefined if every address has failed. */
export async function dialFirst(
  addresses: readonly ServerAddress[],
  trustAt: (address: ServerAddress) => ServerTrust,
  onFailure: (address: ServerAddress, error: unknown) => void,
): Promise<DialledServer | undefined> {
  const answered = new AbortController()
  let first: DialledServer | undefined
  const attempt = async (address: ServerAddress): Promise<void> => {
    try {
      const socket = await dial(address, trustAt(address), undefined, answered.signal)
      if (first) return void socket.destroy()
      first = { address, socket }
      answered.abort()
    } catch (error) {
      if (!first) onFailure(address, error)
    }
  }
  const attempts: Promise<void>[] = []
  for (const address of addresses) {
    if (answered.signal.aborted) break
    const headStart = new AbortController()
    const latest = attempt(address)
    attempts.push(latest)
    await Promise.race([latest, pause(systemClock, firstHeadStartMs, headStart.signal)])
    headStart.abort()
  }
  await Promise.all(attempts)
  return first
}
