// Drains and half-closed clients over a link with 80 ms and 1 % loss, on each way to a peer.
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { appPorts } from '../../../bench/wan/client.ts'
import { enterNetwork, networkUnavailable } from '../../../bench/wan/network.ts'
import { api, isthmusPath, ports, ways } from '../../../bench/wan/paths.ts'
import { onlyDeep } from '../../support/deep.ts'
import { loudly } from '../../support/go-program.ts'
import { until } from '../../support/until.ts'

const skip = loudly(networkUnavailable())
if (!skip) enterNetwork()
t.setTimeout(900_000)
/** With ISTHMUS_DEEP=1, requests also outlast the time that idle connections get. */
const holdMs = process.env['ISTHMUS_DEEP'] === '1' ? 12_000 : 1500

/** Sends the first of two bytes. `finish` sends the second, half-closes, and resolves to the body of a successful response. */
function post(host: string, port: number, path = '/') {
  const socket = connect({ host, port }).on('error', () => {})
  let received = ''
  socket.on('data', data => (received += data.toString()))
  const closed = new Promise(resolve => socket.once('close', resolve))
  socket.write(`POST ${path} HTTP/1.1\r\nhost: app\r\ncontent-length: 2\r\n\r\na`)
  const finish = async () => {
    socket.end('b')
    await closed
    return /HTTP\/1\.1 200 .*\r\n\r\n(.*)$/s.exec(received)?.[1] ?? `failed: ${received}`
  }
  return { finish, socket }
}

for (const way of ways)
  // Reverse sessions also pass the caller's own gateway, and in-flight.test.ts has the direct way.
  t.test(way, { skip: skip || (way !== 'reverse' && onlyDeep) }, async t => {
    const path = await isthmusPath('http', { way, shape: { rtt: 80, rate: 100, loss: 1 } }, appPorts.http)
    t.teardown(() => path.stop())
    const { home, west } = path
    const halfClosed = await Promise.all(
      Array.from({ length: 40 }, (_, i) => post(home.address, ports.upstream, i % 2 ? '/' : '/wait/3').finish()),
    )
    t.same([...new Set(halfClosed)], ['2'], 'a client that half-closes gets its response')

    const write = (Kind: string, Name: string, members: object) => api(west, 'PUT', '/v1/config', { Kind, Name, ...members })
    const protocol = (name: string, Protocol: string) => write('service-defaults', name, { Protocol, LocalRequestTimeoutMs: 3_600_000 })
    const exportOnly = (...names: string[]) =>
      write('exported-services', 'default', { Services: names.map(Name => ({ Name, Consumers: [{ Peer: 'home' }] })) })
    /** Returns a second set of requests, which are still in flight. */
    async function survive(name: string, upstreams: number[], change: () => Promise<unknown>) {
      for (const port of upstreams)
        await until(`calls succeed before ${name}`, async () => (await post(home.address, port).finish()) === '2')
      const before = await path.uploaded()
      const begin = () => upstreams.map(port => post(home.address, port))
      const [open, spare] = [begin(), begin()]
      await until('the app has the requests', async () => (await path.uploaded()) >= before + open.length + spare.length)
      await change()
      await delay(holdMs)
      t.same(
        await Promise.all(open.map(each => each.finish())),
        open.map(() => '2'),
        name,
      )
      return spare
    }

    const aliases = [
      { name: 'to-app', Service: 'app', Protocol: 'http', LocalBindPort: 7002 },
      { name: 'to-extra', Service: 'extra', Protocol: 'tcp', LocalBindPort: 7003 },
      // The gateway terminates TLS for a splitter.
      { name: 'split', Service: 'app', Protocol: 'http', LocalBindPort: 7004 },
    ]
    const kindOf = (name: string) => (name === 'split' ? 'service-splitter' : 'service-resolver')
    const aliasNames = aliases.map(({ name }) => name)
    const plain = [ports.upstream, ports.extraUpstream]
    await survive('an export is added', plain, () => exportOnly('app', 'extra', 'added'))
    await survive('the protocols change', plain, () => Promise.all([protocol('app', 'tcp'), protocol('extra', 'http')]))

    for (const { name, Service, Protocol } of aliases) {
      await Promise.all([protocol(name, Protocol), protocol(Service, Protocol)])
      await write(kindOf(name), name, name === 'split' ? { Splits: [{ Service, Weight: 100 }] } : { Redirect: { Service } })
      await api(home, 'PUT', '/v1/config', { Kind: 'service-resolver', Name: name, RequestTimeout: '1h' })
    }
    await exportOnly(...aliasNames)
    const upstream = { DestinationPeer: 'west', LocalBindAddress: home.address }
    const Upstreams = aliases.map(({ name, LocalBindPort }) => ({ DestinationName: name, LocalBindPort, ...upstream }))
    const SidecarService = { Address: home.address, Proxy: { Upstreams } }
    await api(home, 'PUT', '/v1/agent/service/register', { Name: 'web', Port: 8080, Connect: { SidecarService } })
    const draining = await survive(
      'the redirects and the splitter are deleted',
      aliases.map(each => each.LocalBindPort),
      () => Promise.all(aliasNames.map(name => api(west, 'DELETE', `/v1/config/${kindOf(name)}/${name}`))),
    )
    await exportOnly('added')
    t.ok(await until('a removed export cuts the draining requests', async () => draining.every(each => each.socket.destroyed)))
  })
