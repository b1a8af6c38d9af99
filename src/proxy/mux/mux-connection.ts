/** Serves a multiplexed connection of a client: each of its streams as a connection of its own. */
import type { TLSSocket } from 'node:tls'
import { ChurnMap } from '../../lib/collections/churn.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { allowFencing } from '../io/fence.ts'
import { MuxSession } from './session.ts'
import type { MuxStream } from './stream.ts'

export interface MuxHandler {
  /** Serves a new stream. Returning undefined refuses the stream. */
  serve(stream: MuxStream): ServedConnection | undefined
  /** Called when the session has closed. `fault` says how the client violated the protocol or a limit; it is empty after an ordinary end. */
  closed(fault: string): void
  outageToleranceMs: () => number | undefined
  /** Each stream is a TCP connection. */
  carriesTcp?: boolean
}

export function serveMux(socket: TLSSocket, handler: MuxHandler): ServedConnection {
  const streams = new ChurnMap<MuxStream, ServedConnection>()
  const session = new MuxSession(socket, {
    role: 'server',
    onStream: stream => {
      stream.lingers = handler.carriesTcp === true
      const served = handler.serve(stream)
      if (served === undefined) return void stream.destroy()
      stream.consumer = served
      streams.set(stream, served)
      stream.once('close', () => streams.delete(stream))
    },
    onClose: () => handler.closed(session.fault),
    outageToleranceMs: handler.outageToleranceMs,
  })
  session.link.ping()
  allowFencing(session, socket)
  if (!handler.carriesTcp) session.offerFencing()
  return {
    proofs: session.proofs,
    reauthorize: () => {
      for (const served of streams.values()) served.reauthorize()
    },
    drain: () => {
      session.goAway()
      for (const served of streams.values()) served.drain()
    },
  }
}
