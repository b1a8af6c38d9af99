/**
 * Attaches monitors to the HTTP/2 sessions below grpc-js, which exposes them only through internal fields. Where those do not exist, calls work without a
 * monitor.
 */
import type { Http2Server, Http2Session, Http2Stream } from 'node:http2'
import type { Socket } from 'node:net'
import type { Client, Server } from '@grpc/grpc-js'
import { systemClock as clock } from '../../../lib/clock.ts'
import { SessionMonitor } from '../../lib/session-monitor.ts'

interface ChannelInternals {
  internalChannel?: { subchannelPool?: { pool?: Record<string, { subchannel?: { transport?: { session?: Http2Session } | null } }[]> } }
}

const accepted = new WeakMap<Http2Session, { monitor: SessionMonitor; address: string | undefined }>()

/** Monitors the HTTP/2 session that `inject` creates for `socket`. The server must have exactly one connection injector. */
export function monitorAccepted(server: Server, socket: Socket, inject: () => void): void {
  const [http2] = (server as unknown as { http2Servers?: Map<Http2Server, unknown> }).http2Servers?.keys() ?? []
  const attach = (session: Http2Session) => {
    if (!session.destroyed && !socket.destroyed)
      accepted.set(session, { monitor: new SessionMonitor(session, socket, { clock }), address: socket.remoteAddress })
  }
  http2?.on('session', attach)
  inject()
  http2?.off('session', attach)
}

export function monitorOfCall(call: object): SessionMonitor | undefined {
  return sessionOf(call)?.monitor
}

/** Returns the caller's address. `getPeer` does not know it when the socket is wrapped. */
export function addressOfCall(call: object): string {
  return sessionOf(call)?.address ?? 'unknown'
}

function sessionOf(call: object) {
  const session = (call as { call?: { stream?: Http2Stream } }).call?.stream?.session
  return session && accepted.get(session)
}

/** Monitors a client's connection. The client must be connected, and must have its own subchannel pool. */
export function monitorDialled(client: Client, timeoutMs: number | undefined): SessionMonitor | undefined {
  const pool = (client.getChannel() as ChannelInternals).internalChannel?.subchannelPool?.pool ?? {}
  const sessions = Object.values(pool).flatMap(all => all.map(each => each.subchannel?.transport?.session))
  const session = sessions.find(each => each?.destroyed === false)
  if (!session) return undefined
  // `session.socket` is a proxy that refuses `destroy`. Its chainable methods return the socket itself.
  const socket = session.socket.on('error', () => undefined)
  const monitor = new SessionMonitor(session, socket, { clock, timeoutMs })
  monitor.mayGrowWindow = true
  return monitor
}
