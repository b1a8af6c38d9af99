/** Connects to the app of a sidecar. The agent tries an app with the same code before it shares it. */
import type { Socket } from 'node:net'
import type { SecureContext } from 'node:tls'
import { clientContext, withTrust } from '../tls/tls-trust.ts'
import { type Dialed, type PlainTarget, dialPlain, dialPublicTls } from './connect.ts'
import { dialFromHost } from './host-source.ts'

export interface AppTarget extends PlainTarget {
  /** If set, the connection uses TLS, and `tls.port` replaces `port`. Without `ca`, the host's CAs verify the app. */
  tls?: { port: number; serverName: string; ca?: string | undefined } | undefined
}

const contexts = new WeakMap<object, SecureContext>()

/** The source address must be an IP address here; `dialFromHost` chooses one for `host`. */
export function dialApp(app: AppTarget, timeoutMs: number): Promise<Dialed<Socket>> {
  const { tls } = app
  if (!tls) return dialPlain({ isUnauthenticated: true, ...app }, timeoutMs)
  if (tls.ca !== undefined && !contexts.has(tls)) contexts.set(tls, clientContext({ ca: tls.ca }))
  const options = withTrust({ servername: tls.serverName, secureContext: contexts.get(tls), ALPNProtocols: ['http/1.1'] })
  return dialPublicTls({ ...app, port: tls.port }, timeoutMs, options)
}

/** Like `dialApp`, but also accepts the source address `host`. */
export function dialFromSource(app: AppTarget, timeoutMs: number, connect = dialApp): Promise<Dialed<Socket>> {
  return app.sourceAddress === 'host' ? dialFromHost(app, ends => connect({ ...app, ...ends }, timeoutMs)) : connect(app, timeoutMs)
}
