/**
 * Serves an inbound connection to a service with protocol tcp: the intentions allow or deny the connection as a whole. An allowed caller is
 * connected to the app at once, and a denied one is disconnected at once, because either side may speak first.
 */
import type { TLSSocket } from 'node:tls'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { toRawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { Decision } from '../../mesh/authorization/authorize.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import type { Tally } from '../telemetry/metrics.ts'
import type { MuxStream } from '../mux/stream.ts'
import { openTunnel, type Tunnel } from '../sockets/tunnel.ts'
import type { AppDialer } from './app-dialer.ts'
import type { InboundMeter } from './inbound-meter.ts'
import type { OutsideService } from './outside-service.ts'
import type { Cause, RecordedConnection } from '../telemetry/request-record.ts'

/** How long the bytes of a denied caller are discarded. Unread bytes would turn the end of its connection into a reset. */
const deniedLingerMs = 1000

export interface InboundTcpOptions {
  binding: () => SidecarBinding | undefined
  dialer: AppDialer
  /** At a terminating gateway: the outside service, which takes the place of the app. */
  outside?: OutsideService | undefined
  /** In a pod: the port of the app that the caller asked for, if it is not the service's own port. */
  furtherPort?: number | undefined
  callerUri: string
  connection: RecordedConnection
  meter: InboundMeter
  /** Authorizes the connection. `isOpen`: it was allowed before, and is being checked again. */
  authorize: (isOpen: boolean) => Decision
  countDecision: (decision: Decision) => void
  allowed: Tally
  /** Counts an allowed connection towards its quotas, or returns why it is refused. */
  enterQuotas: () => Cause | undefined
}

export function serveInboundTcp(socket: TLSSocket | MuxStream, options: InboundTcpOptions): ServedConnection {
  const { binding, dialer, outside, callerUri, furtherPort } = options
  const record = options.connection.recordAtClose(socket)
  options.meter.countConnection(socket, record)
  const authorize = (isOpen: boolean) => (record.decision = options.authorize(isOpen))
  let tunnel: Tunnel | undefined
  const firstApp = binding()?.plan.self.app
  // A tunnel must not keep writing to a shared app's former address, or bypass the Host and the partner header of an app that is HTTP now.
  const isObsolete = () => {
    const { self, l7 } = binding()!.plan
    return self.isManaged === true && (l7 || !isSameJson(self.app, firstApp))
  }
  // A caller that the plan no longer knows is a partner whose route has just been removed.
  const isPartner = binding()?.plan.authorizer.identify(callerUri)?.peer !== ''
  const dialApp = async () => {
    if (isObsolete()) return undefined
    const { self } = binding()!.plan
    // The app's fallback address is used only for the service's own port. A Kubernetes Service cannot reach another port of the pod that
    // listens only on loopback, so a mesh caller must not either.
    const app = furtherPort === undefined ? self.app : { ...self.app!, port: furtherPort, fallback: undefined }
    const dialed = app && (await dialer.dial(app, self, { isPartner, callerUri }))
    if (dialed?.ok) return toRawSocket(dialed.stream)
    record.cause = dialer.lastCause ?? { reason: 'app-unreachable', detail: dialed?.cause ?? '' }
    return undefined
  }
  const connect = async () => {
    options.allowed.count += 1
    record.cause = options.enterQuotas()
    if (record.cause !== undefined) return void socket.destroy()
    socket.pause()
    const stream = await (outside ? outside.forCaller(isPartner).dial(record) : dialApp())
    if (!stream || !binding() || socket.destroyed || !authorize(true).allow || isObsolete()) {
      stream?.destroy()
      socket.destroy()
      return
    }
    tunnel = openTunnel(socket, stream, { idleMs: Infinity, lingers: true })
  }
  const decision = authorize(false)
  if (decision.allow) void connect()
  else {
    options.countDecision(decision)
    const timer = setTimeout(() => socket.destroy(), deniedLingerMs).unref()
    socket.once('close', () => clearTimeout(timer))
    socket.end().resume()
  }
  return {
    isUnframed: true,
    reauthorize: () => {
      if (tunnel && (!authorize(true).allow || isObsolete())) tunnel.destroy()
    },
    drain: () => {},
  }
}
