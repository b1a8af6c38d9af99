// Raw sockets behave like Node's. With ISTHMUS_RAW_SOCKETS=off, the same cases run over the fallback.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { buffer, text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { acceptRawSockets, RawSocket, toRawSocket } from '../../src/lib/node-internals/raw-socket.ts'
import { socketOptions } from '../../src/lib/node-internals/socket-reads.ts'
import { toNodeSocket, type ClientSocket } from '../../src/proxy/sockets/client-socket.ts'
import { openTunnel } from '../../src/proxy/sockets/tunnel.ts'
import { watchAbandoned } from '../../src/proxy/telemetry/abandoned-connections.ts'
import { until } from '../support/until.ts'
import { survivingFraction } from '../support/young-garbage.ts'

const closed = (socket: ClientSocket) => until('it is closed', async () => socket.closed)
const received = (socket: Socket) => socket.iterator({ destroyOnReturn: false })

for (const origin of ['accepted', 'taken over']) {
  async function pair(t: Test): Promise<[near: ClientSocket, far: Socket]> {
    const server = createServer(socketOptions).listen(0, '127.0.0.1')
    await once(server, 'listening')
    if (origin === 'accepted') acceptRawSockets(server)
    const far = connect({ host: '127.0.0.1', port: (server.address() as AddressInfo).port, allowHalfOpen: true })
    const [[accepted]] = await Promise.all([once(server, 'connection'), once(far, 'connect')])
    server.close()
    const near: ClientSocket = origin === 'accepted' ? accepted : toRawSocket(accepted as Socket)
    t.equal(near instanceof RawSocket, process.env['ISTHMUS_RAW_SOCKETS'] !== 'off')
    t.teardown(() => [near, far].forEach(each => each.destroy()))
    return [near, far]
  }

  t.test(`${origin}: a stalled reader stops the sender, and no byte changes`, async t => {
    const [[left, client], [right, server]] = [await pair(t), await pair(t)]
    openTunnel(left, right, { idleMs: Infinity })
    const [up, down] = [randomBytes(32 << 20), randomBytes(4 << 20)]
    client.end(up)
    await until('the sender is paused', async () => left.isPaused())
    t.ok(right.writableLength <= socketOptions.highWaterMark + 65_536)
    // These reads overwrite the shared buffer while writes are pending.
    server.end(down)
    t.ok(down.equals(await buffer(received(client))))
    t.ok(up.equals(await buffer(received(server))))
    await Promise.all([left, right].map(closed))
    t.same(left.bytesRead, up.length, 'every byte read is counted')
    t.same(left.bytesWritten, down.length, 'every byte written is counted')
  })

  t.test(`${origin}: a reset stays a reset`, async t => {
    const [[left, client], [right, server]] = [await pair(t), await pair(t)]
    openTunnel(left, right, { idleMs: Infinity })
    server.resetAndDestroy()
    await t.rejects(buffer(client), { code: 'ECONNRESET' })
    await Promise.all([left, right].map(closed))
  })

  t.test(`${origin}: a reset behind the last bytes stays a reset while writes are being joined`, async t => {
    const [[left, client], [right, server]] = [await pair(t), await pair(t)]
    openTunnel(left, right, { idleMs: Infinity, lingers: true })
    client.on('error', () => {})
    right.cork()
    right.on('end', () => setImmediate(() => right.uncork()))
    server.write('part', () => server.resetAndDestroy())
    await until('the reset has arrived', async () => left.closed || left.writableEnded)
    t.equal(left.writableEnded, false, 'the client gets no ordinary end')
  })

  for (const [ending, expected] of [
    ['end', 0],
    ['resetAndDestroy', 1],
  ] as const)
    t.test(`${origin}: a one-way call that the server closes by ${ending} is counted as abandoned ${expected} times`, async t => {
      const [[left, client], [right, server]] = [await pair(t), await pair(t)]
      let count = 0
      watchAbandoned(left, () => count++)
      openTunnel(left, right, { idleMs: Infinity, lingers: true })
      client.on('error', () => {}).end('event')
      await text(received(server))
      server[ending]()
      await new Promise<void>(resolve => left.once('close', resolve))
      t.equal(count, expected)
    })

  t.test(`${origin}: keeps early bytes, and responds after a half-close`, async t => {
    const [near, far] = await pair(t)
    t.same(near.remoteAddress, '127.0.0.1', 'the remote address is loopback')
    t.same(near.remotePort, far.localPort, 'the remote port is the local port of the other end')
    t.same(near.localPort, far.remotePort, 'the local port is the remote port of the other end')
    far.end('early')
    await until('they have arrived', async () => near.readableLength === 5)
    let heard = ''
    near.on('data', bytes => (heard += bytes.toString()))
    await until('it has ended', async () => near.readableEnded)
    near.setKeepAlive(true, 1000)
    near.cork()
    near.write(heard, 'latin1')
    near.write(Buffer.from('!'))
    near.end()
    t.equal(await text(far), 'early!')
    await closed(near)
  })

  for (const [what, use] of [
    ['alone', (socket: ClientSocket) => socket],
    ['with keep-alive', (socket: ClientSocket) => (socket.setKeepAlive(true, 1000), socket)],
    ['as a socket of Node', toNodeSocket],
  ] as const)
    t.test(`${origin}: reads on after its own half-close, ${what}`, async t => {
      const [near, far] = await pair(t)
      let heard = ''
      near.write('question', 'latin1')
      near.end()
      const reader: ClientSocket = use(near)
      reader.on('data', bytes => (heard += bytes.toString()))
      reader.resume()
      t.equal(await text(received(far)), 'question', 'the other end gets the bytes and the end')
      far.end('answer')
      await closed(near)
      t.equal(heard, 'answer', 'the socket closes after the response')
    })

  t.test(`${origin}: a tunnel that is cut during a half-close closes both sockets`, async t => {
    const [[left, client], [right, server]] = [await pair(t), await pair(t)]
    for (const each of [client, server]) each.on('error', () => {})
    const tunnel = openTunnel(left, right, { idleMs: Infinity })
    right.end()
    tunnel.destroy()
    await t.resolves(Promise.all([left, right].map(closed)))
  })

  t.test(`${origin}: becomes a socket of Node with its pending bytes`, async t => {
    const [near, far] = await pair(t)
    const sent = randomBytes(16 << 20)
    near.pause()
    near.unshift(Buffer.from('first '))
    t.equal(near.write(sent), false)
    const socket = toNodeSocket(near).end('!')
    far.end('second')
    const [atFar, atNear] = await Promise.all([buffer(far), text(received(socket))])
    t.ok(atFar.equals(Buffer.concat([sent, Buffer.from('!')])))
    t.equal(atNear, 'first second')
    await closed(near)
  })
}

const keepsClosedSockets = process.env['ISTHMUS_RAW_SOCKETS'] === 'off'
const skip = keepsClosedSockets && "Node's own sockets survive, even without a tunnel"

t.test('a closed tunnel does not survive minor garbage collections', { skip }, async t => {
  const server = createServer(socketOptions).listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  acceptRawSockets(server)
  async function accept(): Promise<ClientSocket> {
    connect((server.address() as AddressInfo).port, '127.0.0.1')
      .end()
      .resume()
    return (await once(server, 'connection'))[0]
  }
  const fraction = await survivingFraction(160, async payload => {
    const [left, right] = [Object.assign(await accept(), { payload }), await accept()]
    await new Promise<void>(onClose => openTunnel(left, right, { idleMs: Infinity, onClose }))
  })
  t.ok(fraction < 0.35, `${fraction} of the tunnels survive`)
})
