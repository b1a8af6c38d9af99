/** The apps behind the sidecars. They record each arrival, and check what a single call can show: its service, its identity and its body. */
import { createServer as createHttpServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer, type Socket } from 'node:net'
import type { Writable } from 'node:stream'
import { arrivals, bodyOf, calls, halvesOf, pathText, type Call } from './calls.ts'
import { reportTruncatedTcp } from './checker.ts'
import { violation } from './journal.ts'
import { nextPort, type Instance } from './site.ts'

/** Returns the port of the app. */
export function startApp(instance: Instance, port = nextPort()): number {
  const server =
    instance.service === 'db'
      ? createServer({ allowHalfOpen: true }, socket => serveTcp(instance, socket))
      : // A request that meets the closing of an idle connection would be lost.
        createHttpServer({ keepAliveTimeout: 0 }, (request, response) => serveHttp(instance, request, response))
  server.listen(port, '127.0.0.1')
  return (instance.appPort = port)
}

function arrive(id: string, at: Instance): Call | undefined {
  const call = calls.get(id)
  if (!call) {
    violation('unknown call', `${id.slice(0, 40)} reached ${at.name}`)
    return undefined
  }
  const text = `${id} ${pathText(call)} reached ${at.name}`
  if (call.site !== at.site || call.service !== at.service) violation('wrong service', text)
  // A proxy may repeat a GET.
  if (call.reached.push(at) > 1 && (call.service === 'db' || call.requestBytes > 0)) violation('POST or TCP bytes delivered twice', text)
  at.served += 1
  arrivals.push({ call, at, atMs: Date.now() })
  return call
}

function sendResponse(call: Call, to: Writable): void {
  const [first, second] = halvesOf(call, call.responseBytes)
  to.write(first)
  setTimeout(() => to.end(second), call.pauseMs)
}

function serveHttp(instance: Instance, request: IncomingMessage, response: ServerResponse): void {
  const call = arrive(String(request.headers['x-id']), instance)
  if (!call) return void response.end()
  const identity = /URI=([^;,]+)/.exec(String(request.headers['x-forwarded-client-cert']))?.[1] ?? ''
  const origin = 'certificate' in call.from ? '.guest/' : `spiffe://${call.from.site.trustDomain}/`
  if (!identity.includes(origin) || !identity.endsWith(`/svc/${call.from.service}`))
    violation('wrong identity', `${call.id} ${pathText(call)} came as "${identity}"`)
  const chunks: Buffer[] = []
  request.on('data', (chunk: Buffer) => chunks.push(chunk))
  request.on('error', () => {})
  request.on('end', () => {
    if (!Buffer.concat(chunks).equals(bodyOf(call, call.requestBytes)))
      violation('truncated request looks complete', `${call.id} ${pathText(call)}`)
    if (call.framing === 'length') response.setHeader('content-length', call.responseBytes)
    if (call.framing === 'close') response.setHeader('connection', 'close').removeHeader('transfer-encoding')
    sendResponse(call, response)
  })
}

/** A connection begins with a line that has the id of its call. */
function serveTcp(instance: Instance, socket: Socket): void {
  let received = ''
  let call: Call | undefined
  socket.on('error', () => {})
  socket.on('data', (chunk: Buffer) => {
    received += chunk.toString()
    const lineEnd = received.indexOf('\n')
    if (lineEnd < 0 || (call && call.mode !== 'echo')) return
    call = arrive(received.slice(0, lineEnd), instance)
    received = received.slice(lineEnd + 1)
    if (call?.mode === 'echo') socket.write(`${call.id}\n`)
    if (call?.mode === 'download') sendResponse(call, socket)
  })
  socket.on('end', () => {
    if (call?.mode === 'upload' && received !== bodyOf(call, call.requestBytes).toString()) reportTruncatedTcp(call, socket)
    if (call?.mode !== 'download') socket.end(call?.mode === 'upload' ? 'stored' : '')
  })
}
