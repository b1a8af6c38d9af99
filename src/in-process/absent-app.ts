/** Warns when nothing listens at the address of the service, as after a wrong `port` in its file. */
import { dialPlain } from '../lib/dial/connect.ts'
import { hostPort } from '../lib/net/address.ts'
import type { Logger } from '../lib/log.ts'
import { AppAddress } from '../proxy/inbound/app-address.ts'
import type { App } from '../proxy/inbound/app-dialer.ts'

const dialMs = 1000

/**
 * Tests the address by connecting to it, because the listener may belong to a worker or a child process. A service without an address only
 * makes calls, so it gets no warning.
 */
export async function warnOfAbsentApp(app: App, logger: Pick<Logger, 'warn'>): Promise<void> {
  if (!app.socketPath && !app.port) return
  const dialed = await new AppAddress().dial(app, dialMs, at => dialPlain(at, dialMs, socket => socket.unref()))
  if (dialed.ok) return void dialed.stream.destroy()
  logger.warn(
    { address: app.socketPath || hostPort(app.address, app.port) },
    'the app gets no calls yet: nothing listens at the address of its service; let the app listen there, or correct the port of the service',
  )
}
