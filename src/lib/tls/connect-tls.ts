/** Opens the TLS connections of isthmus. Use it instead of `tls.connect`, whose sockets can lose the first request of node:http. */
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { hideHandshakeBytes } from '../node-internals/handles.ts'
import { nodeTls } from '../node-on-demand.ts'

export function connectTls(options: ConnectionOptions): TLSSocket {
  return hideHandshakeBytes(nodeTls().connect(options))
}
