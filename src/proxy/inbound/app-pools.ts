/**
 * A sidecar's connection pools to its app. HTTP/1.1 needs one connection for each concurrent request; HTTP/2 requests share a few
 * connections. Partners have their own pools, because the app sees them at another source address than local callers.
 */
import type { Socket } from 'node:net'
import { hasLostPin } from '../../lib/dial/app.ts'
import { toRawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { ConnectFailure, UpstreamStream } from '../http1/request-handler.ts'
import { Channel } from '../upstream/http2-channel.ts'
import { appChannelLimits, type Http2Limits } from '../http2/limits.ts'
import { ConnectionPool } from '../upstream/connection-pool.ts'
import type { PoolDialer } from '../upstream/pool-roles.ts'
import { Http1Connection } from '../upstream/http1-connection.ts'
import { appEndpoint, type AppDialer, type AppEndpoint } from './app-dialer.ts'

export type AppPool = ConnectionPool<UpstreamStream, Socket>
export type AppHttp2Pool = ConnectionPool<Channel, Socket>

type Binding = () => SidecarBinding | undefined

const noApp: ConnectFailure = { reset: 'remote connection failure' }
/** Minimum number of HTTP/2 connections to the app, which may be several processes that share its port. */
const http2Connections = 2
const maxWaitingHttp2 = 1024

export interface ByCaller<Pool> {
  local: Pool
  partners: Pool
}

export function appPools(binding: Binding, dialer: AppDialer): ByCaller<AppPool> {
  const connection: PoolDialer<UpstreamStream, Socket>['connection'] = (socket, facts) => new Http1Connection(toRawSocket(socket), facts)
  return byCaller(
    isPartner => new ConnectionPool({ ...dialerOf(binding, dialer, isPartner), connection }, { limits: { expectedRequests: 1 } }),
  )
}

export function appHttp2Pools(binding: Binding, limits: Http2Limits, dialer: AppDialer): ByCaller<AppHttp2Pool> {
  const connection: PoolDialer<Channel, Socket>['connection'] = (socket, facts) => new Channel(socket, facts, appChannelLimits, limits)
  return byCaller(isPartner => {
    const pool = new ConnectionPool({ ...dialerOf(binding, dialer, isPartner), connection }, { limits: { maxWaiting: maxWaitingHttp2 } })
    pool.setMinConnections(http2Connections)
    return pool
  })
}

function byCaller<Pool>(make: (isPartner: boolean) => Pool): ByCaller<Pool> {
  return { local: make(false), partners: make(true) }
}

function dialerOf(binding: Binding, dialer: AppDialer, isPartner: boolean): Pick<PoolDialer<never, Socket>, 'pick' | 'dial'> {
  return {
    pick() {
      const app = binding()?.plan.self.app
      return app ? appEndpoint(app) : noApp
    },
    async dial(endpoint) {
      const self = binding()?.plan.self
      // The app may have moved since the endpoint was picked, and the waiting requests were prepared for the former one.
      const dialed = self && (await dialer.dial((endpoint as AppEndpoint).app, self, { isPartner }))
      if (!dialed) return { ok: false, failure: noApp }
      if (dialed.ok && hasLostPin(dialed.stream, binding()?.plan.self.app)) {
        dialed.stream.destroy()
        return { ok: false, failure: noApp }
      }
      return dialed.ok ? { ok: true, stream: dialed.stream, endpoint } : { ok: false, failure: { reset: dialed.reset } }
    },
  }
}
