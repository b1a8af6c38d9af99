// A proxy that is killed during a transfer without a length resets both ends, whichever hop it is. An orderly close still delivers every byte.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { until } from '../../support/processes.ts'
import { registerWeb, startTwoClusters, westName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const options = { skip: process.platform !== 'linux' && 'needs Linux' }
const scene = await startTwoClusters({ controlPlaneOnly: true })
const { east, west } = scene
const sockets: Socket[] = []
/** The app's end of each connection, by the number in its first bytes. */
const accepted = new Map<number, Socket>()
const app = createServer({ allowHalfOpen: true }, socket => {
  sockets.push(socket.on('error', () => {}))
  socket.once('data', first => accepted.set(Number(/\/(\d+)/.exec(first.toString())?.[1]), socket))
}).listen(0, '127.0.0.1')
await once(app, 'listening')
t.teardown(async () => {
  for (const socket of sockets) socket.destroy()
  app.close()
  await scene.stop()
})

const [multiplexed, plain, http] = (await freePorts(3)) as [number, number, number]
const upstreams = { multiplexed, plain, http }
const names = Object.keys(upstreams)
await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'http', Protocol: 'http' })
for (const Name of names) {
  await west.api('PUT', '/v1/agent/service/register', { Name, Port: (app.address() as AddressInfo).port, Connect: { SidecarService: {} } })
  await scene.allow('web', Name)
}
await scene.export(names)
await registerWeb(
  east,
  Object.entries(upstreams).map(([DestinationName, LocalBindPort]) => ({
    DestinationName,
    DestinationPeer: westName,
    LocalBindPort,
    Config: { tcp_multiplexing: DestinationName !== 'plain' },
  })),
)
const starts = {
  "the caller's sidecar": () => east.proxy('web', 'sidecar', '--for', 'web'),
  'the gateway': () => west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`),
  "the service's sidecar": () => west.proxy('all', 'sidecar', '--all'),
}
type Hop = keyof typeof starts
const hops = Object.keys(starts) as Hop[]
const running = new Map(await Promise.all(hops.map(async hop => [hop, await starts[hop]()] as const)))

async function kill(hop: Hop): Promise<void> {
  await running.get(hop)!.stop('SIGKILL')
}

let lastNumber = 0

/** Retries until the proxies have found each other. The app sends `reply`, which the client has read when this resolves. */
async function open(port: number, request = 'HTTP/1.0', reply = 'part'): Promise<{ client: Socket; server: Socket }> {
  for (;;) {
    const number = ++lastNumber
    const client = connect({ port, host: '127.0.0.1', allowHalfOpen: true }).on('error', () => {})
    sockets.push(client)
    let received = ''
    client.on('data', (chunk: Buffer) => (received += String(chunk))).write(`GET /${number} ${request}\r\nhost: app\r\n\r\n`)
    // A proxy that refuses an HTTP/1.1 request may keep the connection open.
    await until(
      'it is accepted or refused',
      async () => accepted.has(number) || received !== '' || client.destroyed || client.readableEnded,
    )
    const server = accepted.get(number)
    if (server === undefined) {
      await delay(200)
      continue
    }
    server.write(reply)
    // Node reports an orderly end if it reads the rest of a reply together with the reset.
    await until('the whole reply has arrived', async () => received.endsWith(reply.slice(-4)))
    return { client, server }
  }
}

function endOf(socket: Socket): Promise<string | undefined> {
  return once(socket, 'end').then(
    () => 'an orderly end',
    (error: NodeJS.ErrnoException) => error.code,
  )
}

for (const hop of hops)
  void t.test(`${hop} is killed`, options, async t => {
    const ends = new Map<string, Promise<string | undefined>>()
    for (const name of ['multiplexed', 'plain'] as const) {
      const { client, server } = await open(upstreams[name])
      ends.set(`the client of a ${name} connection`, endOf(client)).set(`the app of a ${name} connection`, endOf(server))
    }
    const upgrade = 'connection: upgrade\r\nupgrade: websocket'
    const websocket = await open(http, `HTTP/1.1\r\n${upgrade}`, `HTTP/1.1 101 Switching Protocols\r\n${upgrade}\r\n\r\n`)
    ends.set('the client of a WebSocket', endOf(websocket.client)).set('the app of a WebSocket', endOf(websocket.server))
    ends.set('an HTTP/1.0 client', endOf((await open(http, 'HTTP/1.0', 'HTTP/1.1 200 OK\r\n\r\npart')).client))
    await kill(hop)
    for (const [who, end] of ends) t.equal(await end, 'ECONNRESET', `${who} gets a reset`)
    running.set(hop, await starts[hop]())
  })

for (const reader of ['the gateway', "the caller's sidecar"] as const)
  void t.test(`${reader} reads a reset together with data, after the client's half-close`, options, async t => {
    const { client, server } = await open(plain)
    client.end()
    await once(server, 'end')
    const end = endOf(client)
    const sender = reader === 'the gateway' ? "the service's sidecar" : 'the gateway'
    running.get(reader)!.child.kill('SIGSTOP')
    server.write('more')
    await delay(300)
    await kill(sender)
    running.get(reader)!.child.kill('SIGCONT')
    t.equal(await end, 'ECONNRESET', 'the client gets a reset')
    running.set(sender, await starts[sender]())
  })

for (const name of ['multiplexed', 'plain'] as const)
  for (const [from, to] of [
    ['server', 'client'],
    ['client', 'server'],
  ] as const)
    void t.test(`an orderly close of a ${name} connection by the ${from}`, options, async t => {
      const ends = await open(upstreams[name])
      const before = ends[to].bytesRead
      // The proxy closes its socket while the kernel still has bytes that the reader has not accepted.
      ends[to].pause().end()
      await once(ends[from], 'end')
      ends[from].end(Buffer.alloc(1_000_000))
      const end = endOf(ends[to])
      await delay(300)
      ends[to].resume()
      t.equal(await end, 'an orderly end', 'is no reset')
      t.equal(ends[to].bytesRead - before, 1_000_000, 'delivers every byte to a slow reader')
    })
