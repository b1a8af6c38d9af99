/**
 * The application behind every path: HTTP/1.1 on port 9001 and on app.sock, HTTP/2 on 9002. /down/BYTES sends so many bytes, /events/SECONDS four a second,
 * /wait/SECONDS responds late, and /received reports the bytes of all request bodies. Any other path responds with the length of the request's body.
 */
import { createServer } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import type { Readable, Writable } from 'node:stream'
import { appPorts, largeWindows, openWindow, pump, trickle } from './client.ts'

let received = 0

function serve(request: Readable & { url?: string | undefined }, response: Writable): void {
  const [, verb, argument] = request.url!.split('/')
  let length = 0
  response.on('error', () => {})
  request.on('error', () => {})
  request.on('data', (data: Buffer) => {
    length += data.length
    received += data.length
  })
  if (verb === 'down') pump(response, Number(argument))
  else if (verb === 'events') trickle(response, Number(argument), 1)
  else if (verb === 'wait') setTimeout(() => response.end(String(length)), Number(argument) * 1000)
  else request.on('end', () => response.end(String(verb === 'received' ? received : length)))
}

const noTimeouts = { keepAliveTimeout: 0, requestTimeout: 0, headersTimeout: 0 }
const host = process.argv[2]!
createServer(serve).listen('app.sock')
createServer(noTimeouts, serve).listen({ host, port: appPorts.http, backlog: 4096 })
createHttp2Server(largeWindows, serve).on('session', openWindow).listen(appPorts.http2, host)
