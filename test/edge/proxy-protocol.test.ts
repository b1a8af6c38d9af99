// Edge gateways behind a load balancer that sends the PROXY protocol.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { createLogger } from '../../src/lib/log.ts'
import { freePorts } from '../support/free-ports.ts'
import { binaryHeader, ipv4Block, paddedHealthCheck } from '../support/proxy-headers.ts'
import { ask2, startScene, upperCaseServer } from './scene.ts'
import { schemes, writeListeners } from './strangers.ts'

const proxyProtocolFrom = ['127.0.0.1/32']
const v1 = 'PROXY TCP4 192.0.2.7 192.0.2.1 4000 443\r\n'
const v2 = binaryHeader('2111', ipv4Block).toString('latin1')
const local = paddedHealthCheck.toString('latin1')
const get = 'GET / HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n'
const forwardedFor = (address: string) => `"x-forwarded-for":"${address}"`

function send(port: number, text: string, localAddress = '127.0.0.1'): Socket {
  const socket = connect({ port, host: '127.0.0.1', localAddress, noDelay: true }).on('error', () => {})
  socket.write(text, 'latin1')
  return socket
}

function response(socket: Socket): Promise<string> {
  let text = ''
  return new Promise(resolve => socket.on('data', chunk => (text += chunk.toString())).on('close', () => resolve(text)))
}

t.test('HTTP listeners', async t => {
  const scene = await startScene(t)
  await scene.app('api')
  const entrance = await writeListeners(scene.write, ['api'])
  const { port } = entrance('api', 'http')
  const [health] = (await freePorts(1)) as [number]
  let log = ''
  const start = (handshakeMs = 60_000) => {
    log = ''
    const logger = createLogger({ level: 'warn', stream: { write: line => void (log += line) } })
    return scene.gateway('api-gateway', { proxyProtocolFrom, logger, limits: { handshakeMs } }, health)
  }
  let gateway = await start()

  for (const header of [v1, v2]) {
    t.match(await response(send(port, header + get)), forwardedFor('192.0.2.7'))
    const split = send(port, '')
    for (const byte of header) await delay(1, split.write(byte, 'latin1'))
    split.write(get)
    t.match(await response(split), forwardedFor('192.0.2.7'), 'byte by byte')
    for (const scheme of schemes) {
      const socket = send(entrance('api', scheme).port, '')
      await new Promise(resolve => socket.write(header, 'latin1', resolve))
      const createConnection = () => (scheme === 'http' ? socket : connectTls({ socket, ALPNProtocols: ['h2'], rejectUnauthorized: false }))
      t.match((await ask2(scene.http2(`${scheme}://api`, { createConnection }), {})).text, forwardedFor('192.0.2.7'), `HTTP/2 by ${scheme}`)
    }
  }
  t.match(await response(send(port, local + get)), forwardedFor('127.0.0.1'))
  t.match(await response(send(port, get, '127.0.0.2')), forwardedFor('127.0.0.2'))
  for (const header of ['', v1, local]) {
    t.match(await response(send(health, header + get)), 'ready')
    for (const scheme of schemes) await response(send(entrance('api', scheme).port, header).end())
  }
  t.equal(log, '', 'health checks are not logged')

  for (const text of [get, get, `PROXY TCP4\r\n${get}`]) t.equal(await response(send(port, text)), '')
  t.equal(log.match(/without a PROXY protocol header/g)?.length, 1)
  t.match(log, 'malformed PROXY')
  t.match(await response(send(port, v2 + v1 + get)), /^HTTP\/1.1 400/, "a client's own header behind that of the load balancer")

  for (const each of [port, entrance('api', 'https').port, health]) {
    await gateway.close()
    gateway = await start(1000)
    for (const header of [v1, v2]) t.notMatch(await response(send(each, header + get, '127.0.0.2')), '200 OK')
    t.match(log, /unexpected PROXY.*127\.0\.0\.2|127\.0\.0\.2.*unexpected PROXY/)
  }
  await response(send(port, 'PROXY '))
  t.match(log, 'did not arrive in time')
})

t.test('a tcp listener', async t => {
  const scene = await startScene(t)
  await scene.app(
    'db',
    'tcp',
    upperCaseServer().on('connection', socket => socket.write('hello ')),
  )
  const [port] = (await freePorts(1)) as [number]
  await scene.write({ Kind: 'ingress-gateway', Name: 'edge', Listeners: [{ Port: port, Protocol: 'tcp', Services: [{ Name: 'db' }] }] })
  await scene.gateway('ingress-gateway', { proxyProtocolFrom })
  t.equal(String(await once(send(port, v2), 'data')), 'hello ', 'the server speaks first')
  for (const count of [0, 1, 200_000]) {
    const body = Array.from({ length: count }, (_, i) => `a${i}`).join('')
    t.ok((await response(send(port, v1 + body).end())) === `hello ${body.toUpperCase()}`, `${body.length} bytes and a half-close follow`)
  }
})
