/**
 * The header by which a sidecar tells an isthmus client that it answers 503 because it could not reach its app. Nothing was sent to the
 * app, so the client may repeat the request elsewhere, whatever its method. The header is sent and accepted only on connections whose ALPN
 * protocol shows that both sides are isthmus. On all others it is dropped, so that no app can see or forge it. A sidecar also
 * sends it to an Envoy that asks for it (mesh/envoy/unreached-app.ts).
 *
 * If an earlier attempt may have reached an app, the proxy aborts the stream instead. The client then retries only as after any broken
 * connection: a request that crashes an app must not be carried to all of its instances.
 */
import { unreachedHeader } from '../../mesh/config/header-names.ts'

export { unreachedHeader }

/** The header as a list of response fields: its name, then its value. */
export const unreachedFields: readonly string[] = [unreachedHeader, '1']

/**
 * True if a failed connection attempt shows that the app cannot be reached. An overflow of the connection pool or an internal error does
 * not show that.
 */
export function isAppUnreached(status: number, reason: string): boolean {
  return status === 503 && reason !== 'overflow'
}
