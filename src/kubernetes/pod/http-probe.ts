/**
 * Sends an HTTP probe or hook to the app as the kubelet does: it verifies no certificate, and follows redirects only to the same host. It
 * reads just the status and Location, because Node's HTTP parser rejects responses that the kubelet accepts, such as bare line feeds.
 */
import type { IncomingMessage } from 'node:http'
import { connect } from 'node:net'
import { addAbortSignal, type Readable } from 'node:stream'
import { hostPort } from '../../lib/net/address.ts'
import { probeKeyHeader } from '../conventions.ts'
import type { AppProbe } from './pod-config.ts'
import { connectTls } from '../../lib/tls/connect-tls.ts'
import { trustOnly } from '../../lib/tls/tls-trust.ts'

const maxRedirects = 10
const maxHeadLength = 1024 * 1024
const redirectStatuses = new Set([301, 302, 303, 307, 308])
const replacedHeaders = new Set([probeKeyHeader, 'host', 'connection', 'content-length', 'transfer-encoding'])

/** Returns the app's status. `request` is the kubelet's, whose headers are forwarded. The caller must abort `signal` afterwards. */
export async function probeHttp(
  { protocol, port, path }: AppProbe,
  host: string,
  request: IncomingMessage,
  signal: AbortSignal,
): Promise<number> {
  const { rawHeaders, socket } = request
  const app = hostPort(socket.localAddress!, port)
  const ownHost = request.headers.host === hostPort(socket.localAddress!, socket.localPort!) ? undefined : request.headers.host
  const headers = rawHeaders.map((name, at) =>
    at % 2 || replacedHeaders.has(name.toLowerCase()) ? '' : `${name}: ${rawHeaders[at + 1]}\r\n`,
  )
  let url = new URL(`${protocol}://${app}${path}`)
  for (let hops = 0; hops <= maxRedirects; hops += 1) {
    const isTls = url.protocol === 'https:'
    const to = { host, port: Number(url.port || (isTls ? 443 : 80)) }
    const connection = addAbortSignal(signal, isTls ? connectTls({ ...to, ...trustOnly([]), rejectUnauthorized: false }) : connect(to))
    const head = `GET ${url.pathname}${url.search} HTTP/1.1\r\nHost: ${ownHost ?? url.host}\r\n${headers.join('')}Connection: close\r\n\r\n`
    connection.write(head, 'latin1')
    const { status, location } = await readHead(connection)
    const next = redirectStatuses.has(status) && location ? new URL(location, url) : undefined
    if (next?.hostname !== url.hostname) return status
    url = next
  }
  throw new Error(`the app redirected more than ${maxRedirects} times`)
}

/** Skips interim responses, and discards the body. */
export function readHead(connection: Readable): Promise<{ status: number; location: string | undefined }> {
  return new Promise((resolve, reject) => {
    let text = ''
    const onData = (chunk: string) => {
      text += chunk
      for (let end; (end = /\n\r?\n/.exec(text)); text = text.slice(end.index + end[0].length)) {
        const status = Number(/^HTTP\/\d\.\d +([1-9]\d\d)\s/.exec(text)?.[1])
        if (Number.isNaN(status)) return void connection.destroy(new Error('the response of the app is not HTTP'))
        if (status < 200) continue
        connection.off('data', onData).resume()
        return resolve({ status, location: /^location:(.*)/im.exec(text.slice(0, end.index))?.[1]!.trim() })
      }
      if (text.length > maxHeadLength) connection.destroy(new Error('the response headers of the app exceed 1 MiB'))
    }
    connection.setEncoding('latin1').on('data', onData).on('error', reject)
    connection.on('close', () => reject(new Error('the app closed the connection without a response')))
  })
}
