/** A client and a server for each protocol, from Node's own modules. A call carries its number, which the server records and echoes. */
import http from 'node:http'
import http2 from 'node:http2'
import { createServer, type Server, type Socket } from 'node:net'
import type { Readable, Writable } from 'node:stream'

export type Protocol = 'http' | 'http2' | 'tcp'

export function appServer(protocol: Protocol, received: (id: string) => void): Server {
  const echo = (request: Readable, response: Writable) =>
    request
      .on('data', (id: Buffer) => received(String(id)))
      .on('error', () => {})
      // The real date would vary the length of a response.
      .pipe(Object.assign(response, { sendDate: false }))
  if (protocol === 'tcp') return createServer(socket => echo(socket, socket))
  return protocol === 'http' ? http.createServer(echo) : http2.createServer(echo)
}

/** Makes one POST, or one exchange on a TCP connection. Resolves with the response's body, or with an empty string after an error. */
export function callOn(socket: Socket, protocol: Protocol, id: string): Promise<string> {
  return new Promise(resolve => {
    const fail = () => resolve('')
    const read = (response: Readable) => response.once('data', (body: Buffer) => resolve(String(body))).on('error', fail)
    const createConnection = () => socket
    if (socket.destroyed || socket.readableEnded) return fail()
    if (protocol === 'tcp') {
      read(socket)
      socket.write(id)
      socket.once('end', fail).once('data', () => socket.off('end', fail).off('error', fail))
    } else if (protocol === 'http') http.request({ method: 'POST', createConnection }, read).on('error', fail).end(id)
    else {
      const stream = http2.connect('http://api', { createConnection }).on('error', fail).request({ ':method': 'POST' })
      read(stream.end(id)).on('close', fail)
    }
  })
}
