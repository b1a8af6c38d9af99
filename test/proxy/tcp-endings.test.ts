/** A TCP connection through two sidecars and a gateway ends as a direct one does: with its last bytes, and with a reset if it was reset. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { readAfterFailedWrite } from '../../src/proxy/io/write-failure.ts'
import { converse, sidecarSelf, startScene, webId } from '../support/scenes/proxy-scene.ts'
import { eventually } from '../support/until.ts'

/** What a socket receives, and how it ends. */
function outcomeOf(socket: Socket): Promise<[heard: string, end: string | undefined]> {
  return new Promise(resolve => {
    let heard = ''
    socket.on('data', bytes => (heard += bytes.toString()))
    socket.on('error', (error: NodeJS.ErrnoException) => resolve([heard, error.code]))
    // A reset that is read together with data shows only at the next write.
    socket.on('end', () => socket.write('', (error?: NodeJS.ErrnoException | null) => resolve([heard, error?.code ?? 'end'])))
  })
}

t.test('endings', async t => {
  const scene = await startScene()
  const sockets: Socket[] = []
  const server = createServer({ allowHalfOpen: true }, socket => sockets.push(socket.on('error', () => {})))
  t.teardown(async () => {
    for (const socket of sockets) socket.destroy()
    server.close()
    await scene.close()
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const port = scene.web.port('db?peer=west')!
  const self = sidecarSelf('west', 'db', 'tcp', (server.address() as AddressInfo).port)
  scene.west.tell('db-sidecar-proxy', [['self', 'db-sidecar-proxy', self]])
  server.once('connection', socket => socket.end('moved'))
  await eventually(async () => (await converse(port, '')).heard === 'moved')
  const open = async () => {
    const client = connect({ port, host: '127.0.0.1', allowHalfOpen: true }).on('error', () => {})
    sockets.push(client)
    return { client, app: await new Promise<Socket>(resolve => server.once('connection', resolve)) }
  }

  for (const [from, to] of [
    ['app', 'client'],
    ['client', 'app'],
  ] as const) {
    await t.test(`a reset by the ${from} is a reset for the ${to}`, async t => {
      const ends = await open()
      ends[from].write('part')
      ends[to].once('data', () => ends[from].resetAndDestroy())
      t.same(await outcomeOf(ends[to]), ['part', 'ECONNRESET'])
    })

    await t.test(`so is one right behind the last bytes of the ${from}`, async t => {
      const ends = await open()
      ends[to].write('go')
      await once(ends[from], 'data')
      ends[from].write('part', () => ends[from].resetAndDestroy())
      t.same(await outcomeOf(ends[to]), ['part', 'ECONNRESET'])
    })

    await t.test(`an ordinary close by the ${from} is an ordinary end, and writing on fails`, async t => {
      const ends = await open()
      ends[from].end('all', () => ends[from].destroy())
      t.same(await outcomeOf(ends[to]), ['all', 'end'])
      await eventually(() => !ends[to].write('more') && ends[to].destroyed)
    })
  }

  await t.test('an app that refuses an upload with a message, and closes, is heard', async t => {
    for (let i = 0; i < 3; i += 1) {
      const { client, app } = await open()
      readAfterFailedWrite(client)
      app.once('data', () => app.pause().write('too large', () => app.destroy()))
      client.write(Buffer.alloc(9_000_000))
      t.equal((await outcomeOf(client))[0], 'too large')
    }
  })

  await t.test('the gateway probes the hosts on both of its sides', { skip: process.platform !== 'linux' }, async t => {
    await open()
    const addresses = [scene.gateway.port('wan')!, scene.db.port('public')!].map(
      each => `0100007F:${each.toString(16).toUpperCase().padStart(4, '0')}`,
    )
    // The columns are described in proc(5). State 01 is ESTABLISHED, timer 02 is keep-alive, which sockets have in turns.
    const probed = new Set<string>()
    await eventually(() => {
      const rows = readFileSync('/proc/net/tcp', 'latin1')
        .split('\n')
        .map(line => line.trim().split(/ +/))
      const ours = rows.filter(row => row[3] === '01' && addresses.some(address => row.includes(address)))
      for (const row of ours) if (row[5]!.startsWith('02')) probed.add(row[1]! + row[2]!)
      return ours.length >= 4 && ours.every(row => probed.has(row[1]! + row[2]!))
    })
    t.pass()
  })
})

t.test('a sidecar that stops resets transfers that have no length', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  scene.apiApp.server.removeAllListeners('request').on('request', (_, response) => response.write('part'))
  const clients = ['api', 'db'].map(name => connect(scene.web.port(`${name}?peer=west`)!, '127.0.0.1'))
  const endings = clients.map(client =>
    once(client, 'end').then(
      () => 'end',
      (error: NodeJS.ErrnoException) => error.code,
    ),
  )
  for (const client of clients) client.write('GET / HTTP/1.0\r\n\r\n')
  await Promise.all(clients.map(client => once(client, 'data')))
  await scene.web.close()
  t.same(await Promise.all(endings), ['ECONNRESET', 'ECONNRESET'])
})

for (const proxy of ['web', 'gateway', 'api'] as const)
  t.test(`an upgraded connection is reset when the proxy ${proxy} stops`, async t => {
    const scene = await startScene()
    t.teardown(() => scene.close())
    const client = connect(scene.web.port('api?peer=west')!, '127.0.0.1')
    client.write('GET / HTTP/1.1\r\nhost: api\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n')
    const [[, app]] = await Promise.all([once(scene.apiApp.server, 'upgrade'), once(client, 'data')])
    const [atClient, atApp] = [outcomeOf(client), outcomeOf((app as Socket).unpipe().resume())]
    await scene[proxy].close()
    t.same(await atClient, ['', 'ECONNRESET'])
    t.same(await atApp, ['', 'ECONNRESET'])
  })

t.test('a sidecar that stops resets a caller that does not multiplex, such as Envoy', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(scene.eastRoot, { san: `URI:${webId}` })
  const client = connectTls({ port: scene.db.port('public')!, host: '127.0.0.1', cert, key, rejectUnauthorized: false })
  await once(client, 'data')
  await Promise.all([t.rejects(once(client, 'end'), { code: 'ECONNRESET' }), scene.db.close()])
})
