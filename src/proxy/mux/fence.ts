/**
 * Fencing lets a client move new streams off a session that has gone silent, without the risk that the app gets them twice. Over another session
 * to the same server process, the client names the silent one. The server accepts no further streams on that, and replies with the id of the last one
 * that it did accept. It is HTTP/2's GOAWAY, fetched over a second path.
 */
import type { TLSSocket } from 'node:tls'
import type { MuxSession } from './session.ts'

/** Identifies a session by two 32-bit numbers that only its two ends know. A fence request carries both, and its reply the first. */
export type SessionKey = readonly [number, number]

/** How long the server still answers fence requests for a closed session. The client may not have noticed the close. */
const closedMs = 60_000
/** Fence functions by session key. Each fences one session of this process, and returns the id of the last stream that it accepted. */
const fences = new Map<string, () => number>()

export function sessionKeyOf(socket: TLSSocket): SessionKey {
  const bytes = socket.exportKeyingMaterial(8, 'EXPORTER-isthmus-session', Buffer.alloc(0))
  return [bytes.readUInt32BE(0), bytes.readUInt32BE(4)]
}

/** Registers a server-side session under its key, so that a client can fence it. */
export function allowFencing(session: MuxSession, socket: TLSSocket): void {
  const key = sessionKeyOf(socket)
  fences.set(key.join(), () => {
    // Send the reply on the fenced session too, in case that session recovers and the other one fails.
    if (!session.isFenced) session.sendFence(key[0], session.lastAcceptedId)
    session.isFenced = true
    return session.lastAcceptedId
  })
  socket.once('close', () => rememberClosed(key.join(), session.lastAcceptedId))
}

function rememberClosed(name: string, lastAcceptedId: number): void {
  fences.set(name, () => lastAcceptedId)
  setTimeout(() => fences.delete(name), closedMs).unref()
}

/** Answers a client's fence request. If the key names no session of this process, no reply is sent. */
export function answerFence(via: MuxSession, key: SessionKey): void {
  const lastAcceptedId = fences.get(key.join())?.()
  if (lastAcceptedId !== undefined) via.sendFence(key[0], lastAcceptedId)
}
