/**
 * An HTTPS server whose certificate and rules for client certificates may change while it runs. A client without a required certificate gets
 * a 403 that names the reason: the handler calls `refusalOf` before it reads anything of a request. Plain HTTP gets a 400 that says to use https.
 */
import type { RequestListener, ServerOptions } from 'node:http'
import { createServer, type Server } from 'node:https'
import type { Socket } from 'node:net'
import type { SecureContextOptions, TLSSocket } from 'node:tls'
import { trustIntermediates } from '../../../lib/tls/tls-trust.ts'
import { peerLeaf } from '../../../lib/tls/peer-leaf.ts'

/** The certificate and the rules for client certificates. Changes apply to new connections. */
export interface ListenerSecurity {
  context(): SecureContextOptions
  readonly verifiesClients: boolean
  onChange(listener: () => void): void
}

export interface HttpsOptions {
  http: ServerOptions
  security: ListenerSecurity
  /** Timeout for the first byte, and then again for the rest of the handshake. */
  handshakeTimeoutMs: number
  /** Returns false if the client has too many connections, those in a handshake included. */
  admit: (server: Server, socket: Socket) => boolean
}

/** First byte of a TLS record that holds a ClientHello (RFC 8446, 5.1). */
const handshakeRecord = 22
const plainText = 'Client sent an HTTP request to an HTTPS server; write https:// in front of the address.\n'

interface Refusal {
  status: number
  body: string
}

const refusals = new WeakMap<Socket, Refusal>()

/** Returns the error response for every request on a refused connection; undefined if the connection is accepted. */
export function refusalOf(socket: Socket): Refusal | undefined {
  return refusals.get(socket)
}

/** Refuses all requests on this connection. Closing it instead could lose the response, because clients send right after the handshake. */
export function refuse(socket: Socket, refusal: Refusal): void {
  refusals.set(socket, refusal)
}

export function createHttpsServer({ http, security, handshakeTimeoutMs, admit }: HttpsOptions, serve: RequestListener): Server {
  const server = createServer(
    {
      ...http,
      ...security.context(),
      handshakeTimeout: handshakeTimeoutMs,
      requestCert: security.verifiesClients,
      // With `true`, Node would close the connection of a client without a valid certificate and send no response.
      rejectUnauthorized: false,
    },
    (request, response) => {
      // Keep browsers from guessing another content type. This applies to refusals, too.
      response.setHeader('X-Content-Type-Options', 'nosniff')
      serve(request, response)
    },
  )
  trustIntermediates(server)
  security.onChange(() => {
    server.setSecureContext(security.context())
    trustIntermediates(server)
    // node:tls reads `requestCert` again for each connection. If a later Node version did not, the server would fail closed, because
    // `verifiesClients` is still checked below.
    Object.assign(server, { requestCert: security.verifiesClients })
  })
  server.prependListener('secureConnection', socket => {
    const refusal = security.verifiesClients ? certificateProblem(socket) : undefined
    if (refusal !== undefined) refuse(socket, { status: 403, body: refusal })
  })
  const handshake = server.listeners('connection') as ((this: Server, socket: Socket) => void)[]
  server.removeAllListeners('connection')
  server.on('connection', (socket: Socket) => {
    socket.on('error', () => socket.destroy())
    if (!admit(server, socket)) return void socket.destroy()
    socket.setTimeout(handshakeTimeoutMs, () => socket.destroy())
    socket.once('data', (bytes: Buffer) => {
      socket.pause()
      socket.setTimeout(0)
      if (bytes[0] !== handshakeRecord) return refusePlain(socket)
      socket.unshift(bytes)
      for (const each of handshake) each.call(server, socket)
    })
  })
  return server
}

function certificateProblem(socket: TLSSocket): string | undefined {
  const certificate = peerLeaf(socket)
  // A resumed session without a certificate counts as authorized in node:tls.
  if (certificate === undefined) {
    return 'this agent verifies its clients (tls.https.verify_incoming), and the request came without a certificate; provide one with --client-cert and --client-key'
  }
  if (socket.authorized) return undefined
  return `this agent verifies its clients (tls.https.verify_incoming), and the certificate of this one was refused (${String(socket.authorizationError)}); present one that a CA in tls.https.ca_file has signed`
}

function refusePlain(socket: Socket): void {
  const head = `HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: ${plainText.length}\r\nConnection: close\r\n\r\n`
  // Discard what the client still sends. Closing with unread data would reset the connection, and the response could be lost.
  socket.resume()
  socket.setTimeout(1000, () => socket.destroy())
  socket.end(head + plainText)
}
