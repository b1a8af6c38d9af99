/** Loads Node's modules for TLS at their first use: most commands reach their agent without TLS, and loading them takes a tenth of such a command's time. */
import type * as Crypto from 'node:crypto'
import type * as Http2 from 'node:http2'
import type * as Https from 'node:https'
import { createRequire } from 'node:module'
import type * as Tls from 'node:tls'

const require = createRequire(import.meta.url)

export const nodeCrypto = () => require('node:crypto') as typeof Crypto
export const nodeHttp2 = () => require('node:http2') as typeof Http2
export const nodeHttps = () => require('node:https') as typeof Https
export const nodeTls = () => require('node:tls') as typeof Tls
