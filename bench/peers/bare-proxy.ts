/** One end of a bare Node TLS pair: `caller|callee LISTEN_PORT TARGET_PORT SERVER_NAME ROOT CERTIFICATE KEY`. It verifies the chain, but no identity, and pipes the bytes. */
import { readFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { connect as connectTls, createSecureContext, createServer as createTlsServer } from 'node:tls'

const [role, listenPort, targetPort, servername, ...files] = process.argv.slice(2)
const [ca, cert, key] = files.map(path => readFileSync(path))
const secureContext = createSecureContext({ ca, cert, key })
const target = { host: '127.0.0.1', port: Number(targetPort), noDelay: true }

function splice(near: Socket, far: Socket): void {
  near.on('error', () => far.destroy()).pipe(far)
  far.on('error', () => near.destroy()).pipe(near)
}

const server =
  role === 'caller'
    ? createServer({ noDelay: true }, app =>
        splice(app, connectTls({ ...target, servername, secureContext, checkServerIdentity: () => undefined })),
      )
    : createTlsServer({ ca, cert, key, requestCert: true, noDelay: true }, caller => splice(caller, connect(target)))
server.listen(Number(listenPort), '127.0.0.1', () => console.log('listening'))
