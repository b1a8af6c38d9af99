// An edge gateway resets each connection whose truncation the client could not otherwise detect.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { retireLimits } from '../../src/proxy/io/retire.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { until } from '../support/processes.ts'
import { ask1, startScene, upperCaseServer } from './scene.ts'

const upgrade = 'connection: upgrade\r\nupgrade: websocket\r\n\r\n'
const requests = { http: ['GET / HTTP/1.0\r\nhost: a\r\n\r\n', `GET / HTTP/1.1\r\nhost: a\r\n${upgrade}`], tcp: ['part'] }
const mint = new Mint()
const { certPem, keyPem } = await mint.leaf(await mint.root('example'), { san: 'DNS:shop.example.com' })
const TLS = { Certificates: [{ Kind: 'inline-certificate', Name: 'shop' }] }

for (const { name, removes, stops } of [
  { name: 'the gateway stops', stops: true },
  { name: 'the gateway stops while removed ports drain', removes: true, stops: true },
  { name: 'the drain of removed ports ends', removes: true },
])
  t.test(name, async t => {
    retireLimits.requestsMs = stops ? 3_600_000 : 50
    const scene = await startScene(t)
    const app = createServer((_, response) => response.write('part'))
    app.on('upgrade', (_, socket) => {
      scene.keep({ close: () => socket.destroy() })
      socket.on('error', () => {}).write(`HTTP/1.1 101 Switching Protocols\r\n${upgrade}part`)
    })
    await scene.app('api', 'http', app)
    await scene.app('db', 'tcp', upperCaseServer())
    const ports = await freePorts(5)
    const Listeners = (['http', 'tcp'] as const).flatMap(Protocol => [
      { Name: Protocol, Port: ports.pop()!, Protocol, TLS: undefined },
      { Name: `${Protocol}-tls`, Port: ports.pop()!, Protocol, TLS },
    ])
    const Parents = [{ Name: 'edge' }]
    await scene.write({ Kind: 'inline-certificate', Name: 'shop', Certificate: certPem, PrivateKey: keyPem })
    await scene.write({ Kind: 'api-gateway', Name: 'edge', Listeners })
    await scene.write({ Kind: 'http-route', Name: 'api', Parents, Hostnames: ['a'], Rules: [{ Services: [{ Name: 'api' }] }] })
    await scene.write({ Kind: 'tcp-route', Name: 'db', Parents, Services: [{ Name: 'db' }] })
    const gateway = await scene.gateway('api-gateway')

    const endings = new Map<string, Promise<string | undefined>>()
    for (const listener of Listeners)
      for (const request of requests[listener.Protocol]) {
        const at = { port: listener.Port, host: '127.0.0.1', rejectUnauthorized: false }
        const client = listener.TLS ? connectTls(at) : connect(at)
        let received = ''
        client.on('data', bytes => (received += String(bytes))).write(request)
        await until('the transfer has begun', async () => /part$/i.test(received))
        const ending = once(client, 'end').then(
          () => 'end',
          (error: NodeJS.ErrnoException) => error.code,
        )
        endings.set(`${listener.Name}: ${request.split('\r')[0]}`, ending)
      }
    if (removes) {
      await scene.write({ Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'other', Port: ports[0], Protocol: 'http' }] })
      await until('the new port is open', () => ask1(ports[0]!, 'unrouted'))
    }
    if (stops) await gateway.close()
    for (const [what, ending] of endings) t.equal(await ending, 'ECONNRESET', what)
  })
