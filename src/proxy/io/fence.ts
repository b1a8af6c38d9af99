/**
 * Fencing lets a client move new calls off a session that has gone silent, without the risk that the app gets them twice. Over another session
 * to the same server process, the client names the silent one. The server accepts no further calls on that, and replies with the number of the last
 * one that it did accept. It is HTTP/2's GOAWAY, fetched over a second path.
 */
import type { TLSSocket } from 'node:tls'

export interface FenceableSession {
  /** Handles a fence frame: a request at the server, and a reply at the client. */
  onFence: ((first: number, second: number) => void) | undefined
  sendFence(first: number, second: number): void
  /** Server only: accepts no further calls, and returns the number of the last accepted one. */
  fence(): number
}

/** Identifies a session by two 32-bit numbers that only its two ends know. A fence request carries both, and its reply the first. */
export type SessionKey = readonly [number, number]

/** How long the server still answers fence requests for a closed session. The client may not have noticed the close. */
const closedMs = 60_000
/** Fence functions by session key. Each fences one session of this process, and returns the number of the last call that it accepted. */
const fences = new Map<string, () => number>()

export function sessionKeyOf(socket: TLSSocket): SessionKey {
  const bytes = socket.exportKeyingMaterial(8, 'EXPORTER-isthmus-session', Buffer.alloc(0))
  return [bytes.readUInt32BE(0), bytes.readUInt32BE(4)]
}

/** Lets a client fence this server-side session, and other sessions through it. A request with an unknown key gets no reply. */
export function allowFencing(session: FenceableSession, socket: TLSSocket): void {
  if (socket.destroyed) return
  const key = sessionKeyOf(socket)
  let last: number | undefined
  fences.set(key.join(), () => {
    // Send the reply on the fenced session too, in case that session recovers and the other one fails.
    if (last === undefined) session.sendFence(key[0], (last = session.fence()))
    return last
  })
  socket.once('close', () => rememberClosed(key.join(), session.fence()))
  session.onFence = (...named) => {
    const lastAccepted = fences.get(named.join())?.()
    if (lastAccepted !== undefined) session.sendFence(named[0], lastAccepted)
  }
}

function rememberClosed(name: string, lastAccepted: number): void {
  fences.set(name, () => lastAccepted)
  setTimeout(() => fences.delete(name), closedMs).unref()
}
