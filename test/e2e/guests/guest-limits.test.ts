// What a slow or greedy client can take from a gateway that serves guests. Each party has a loopback address of its own.
import { Agent } from 'node:https'
import { connect, type Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { connect as connectTls } from 'node:tls'
import t, { type Test } from 'tap'
import { gatewayLimits } from '../../../src/proxy/gateway/gateway.ts'
import { guestConnectionLimits } from '../../../src/proxy/gateway/guests/guest-terminator.ts'
import { tlsServerLimits } from '../../../src/proxy/identity/tls-server.ts'
import { outsideLimits } from '../../../src/proxy/outbound/any-http.ts'
import { freePorts } from '../../support/free-ports.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { issue, type Issued } from '../../support/partner-pki.ts'
import { call, ClusterProcess, until, within } from '../../support/processes.ts'
import { eastName, peer, westName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(300_000)
const [scene, east] = await Promise.all([startGuestScene(), ClusterProcess.startInsecure('east')])
t.teardown(() => Promise.all([scene.stop(), east.stop()]))
const { must, file } = scene
const [noisy, quiet] = [issue('noisy'), issue('quiet')]
await must(`guest create noisy --domain ${domain} --caller job=@${file(noisy.cert)}`)
await must(`guest create quiet --caller job=@${file(quiet.cert)}`)
await must('share api --with job@noisy --rate 10/s')
await peer({ east, west: scene.west })
await must(`share api --with job@quiet,web@${eastName}`)
const [peerPort] = (await freePorts(1)) as [number]
await east.proxy('web', 'sidecar', '--as', 'web', '--port', '9', '--upstream', `api@${westName}:${peerPort}`, '--drain-time', '0')
await until('the peer is served', async () => (await call(peerPort, '/')).status === 200)

const hello = await new Promise<Buffer>(resolve => {
  const socket = new Duplex({ read() {}, write: resolve })
  connectTls({ ...scene.tlsOptions('api--noisy', undefined), socket }).once('error', () => {})
})
const dial = (localAddress: string) => connect({ host: '127.0.0.1', port: scene.port, localAddress }).on('error', () => {})
const closed = (socket: Socket) => new Promise(resolve => socket.resume().once('close', resolve))

await t.test('a client that stalls is closed', async t => {
  const tls = (protocol: string, as?: Issued) =>
    connectTls({ ...scene.tlsOptions('api--noisy', as), ALPNProtocols: [protocol] }).on('error', () => {})
  const preface = Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0')
  const { headTimeoutMs } = outsideLimits.http1
  /** A client with `drip` goes on sending that byte, which must not extend its time. */
  const cases: [what: string, limitMs: number, socket: Socket, sent: Buffer | string, drip?: string][] = [
    ['in the ClientHello', gatewayLimits.peekMs, dial('127.0.0.1'), hello.subarray(0, 10), '\0'],
    ['in the handshake', tlsServerLimits.handshakeMs, dial('127.0.0.1'), hello],
    ['in a request head', headTimeoutMs, tls('http/1.1', noisy), 'GET / HTTP/1.1\r\nx: ', 'x'],
    ['before the preface of HTTP/2', outsideLimits.http2.prefaceTimeoutMs, tls('h2', noisy), ''],
    ['without a certificate', guestConnectionLimits.refusedMs, tls('h2'), preface],
  ]
  // The margin is for a busy machine. It is shorter than the idle timeouts, which would also close these connections.
  const marginMs = 20_000
  const check = async ([what, limitMs, socket, sent, drip]: (typeof cases)[number]) => {
    const beganMs = performance.now()
    socket.write(sent)
    const dripping = setInterval(() => drip && socket.write(drip), 500)
    await within(`a client that stalls ${what} is closed`, closed(socket), limitMs + marginMs)
    t.ok(performance.now() - beganMs > limitMs / 2, `${what}: the time limit closes it, and no error`)
    t.comment(`${what}: ${Math.round(performance.now() - beganMs)} ms, limit ${limitMs} ms`)
    clearInterval(dripping)
    socket.destroy()
  }
  await Promise.all(cases.map(check))
})

/** Repeats `send` in `loops` loops. Once it has counted 200 times, a guest on new connections and a peer make 20 calls each. */
async function othersLoseNoCall(t: Test, loops: number, send: () => Promise<boolean>): Promise<void> {
  const flood = { count: 0, isOver: false }
  const flooding = Array.from({ length: loops }, async () => {
    while (!flood.isOver) if (await send()) flood.count += 1
  })
  await until('the flood is under way', async () => loops === 0 || flood.count >= 200)
  const agent = new Agent({ localAddress: '127.0.0.3' })
  const others = { 'another guest': () => scene.call('api--quiet', quiet, { agent }), 'a peer': () => call(peerPort, '/') }
  for (const [who, ask] of Object.entries(others)) {
    const times = []
    let served = 0
    for (let i = 0; i < 20; i++) {
      const beganMs = performance.now()
      if ((await ask().catch(() => undefined))?.status === 200) served += 1
      times.push(Math.round(performance.now() - beganMs))
    }
    t.equal(served, 20, `${who} loses no call`)
    times.sort((a, b) => a - b)
    t.comment(`${who}: median ${times[10]} ms, slowest ${times.at(-1)} ms; the flood has counted ${flood.count}`)
  }
  flood.isOver = true
  await Promise.all(flooding)
}

await t.test('without a flood', t => othersLoseNoCall(t, 0, () => Promise.resolve(false)))

await t.test('one address opens handshakes as fast as it can', t =>
  othersLoseNoCall(t, 200, async () => {
    const socket = dial('127.0.0.2')
    socket.once('data', () => socket.resetAndDestroy()).write(hello)
    await closed(socket)
    return socket.bytesRead > 0
  }),
)

await t.test('one guest sends far more requests than its quota', t => {
  const agent = new Agent({ keepAlive: true, localAddress: '127.0.0.2' })
  t.teardown(() => agent.destroy())
  return othersLoseNoCall(t, 32, async () => (await scene.call('api--noisy', noisy, { agent })).status === 429)
})
