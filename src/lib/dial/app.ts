/** Connects to the app of a sidecar. The agent uses the same code to try an app before it shares it, and to check its health. */
import type { X509Certificate } from 'node:crypto'
import type { Socket } from 'node:net'
import type { SecureContext } from 'node:tls'
import { certificateBlocks } from '../tls/pem.ts'
import { clientContext, withTrust } from '../tls/tls-trust.ts'
import { type Dialed, type PlainTarget, dialPlain, dialPublicTls } from './connect.ts'
import { dialFromHost } from './host-source.ts'

export interface AppTarget extends PlainTarget {
  /**
   * If set, the connection uses TLS, and `tls.port` replaces `port`. Each certificate of `ca` is both a CA and a pin: a leaf that equals it
   * passes, whatever its names, dates and signature. Without `ca`, the host's CAs verify the app.
   */
  tls?: AppTls | undefined
  /** True for an HTTP app, which must not be dialled at its source address (host-source.ts). */
  avoidsHostAddress?: boolean | undefined
}

export interface AppTls {
  port: number
  serverName: string
  ca?: string | undefined
}

const trusts = new WeakMap<AppTls, { context: SecureContext; pins: Set<string> }>()
/** The pinned certificate of each connection that has one. */
const usedPins = new WeakMap<Socket, string>()

const pinOf = (pem: string) => pem.replaceAll(/\s/g, '')

function trustOf(tls: AppTls | undefined) {
  if (tls?.ca === undefined) return undefined
  if (!trusts.has(tls)) trusts.set(tls, { context: clientContext({ ca: tls.ca }), pins: new Set(certificateBlocks(tls.ca).map(pinOf)) })
  return trusts.get(tls)
}

/** The source address must be an IP address here; `dialFromHost` chooses one for `host`. */
export function dialApp(app: AppTarget, timeoutMs: number): Promise<Dialed<Socket>> {
  return app.tls ? dialTlsApp(app, app.tls, timeoutMs) : dialPlain({ isUnauthenticated: true, ...app }, timeoutMs)
}

async function dialTlsApp(app: AppTarget, tls: AppTls, timeoutMs: number): Promise<Dialed<Socket>> {
  const trust = trustOf(tls)
  const options = withTrust({ servername: tls.serverName, secureContext: trust?.context, ALPNProtocols: ['http/1.1'] })
  let presented = ''
  const isPinned = trust && ((leaf: X509Certificate) => trust.pins.has((presented = pinOf(leaf.toString()))))
  const dialed = await dialPublicTls({ ...app, port: tls.port }, timeoutMs, options, isPinned)
  if (dialed.ok && trust?.pins.has(presented)) usedPins.set(dialed.stream, presented)
  return dialed
}

/** True if the connection's certificate was pinned when it was opened, and `app` no longer pins it. The caller must close it. */
export function hasLostPin(socket: Socket, app: AppTarget | undefined): boolean {
  const pin = usedPins.get(socket)
  return pin !== undefined && trustOf(app?.tls)?.pins.has(pin) !== true
}

/** Calls `dial`, with an IP address in place of the source address `host`. */
export function dialFromSource<App extends AppTarget>(app: App, dial: (app: App) => Promise<Dialed<Socket>>): Promise<Dialed<Socket>> {
  return app.sourceAddress === 'host' ? dialFromHost(app, ends => dial({ ...app, ...ends })) : dial(app)
}
