// The emulated WAN of bench/wan: its link drops packets, and two clusters peer across it.
import t from 'tap'
import { pump, trickle, type Protocol } from '../../bench/wan/client.ts'
import { enterNetwork, networkUnavailable } from '../../bench/wan/network.ts'
import { addGateway, isthmusPath, plainPath, type PathOptions } from '../../bench/wan/paths.ts'
import { isDeep, onlyDeep } from '../support/deep.ts'
import { loudly } from '../support/go-program.ts'
import { until } from '../support/processes.ts'

const skip = loudly(networkUnavailable())
if (!skip) enterNetwork()
const shape = { rtt: 40, rate: 100, loss: 0 }

t.test('a link carries nothing while it is down', { skip }, async t => {
  const path = await plainPath({ shape })
  t.teardown(() => path.stop())
  path.link.set({ down: 1 })
  t.equal((await path.client.call('/', { seconds: 0.5 })).error, 'timeout')
  path.link.set({ down: 0 })
  t.equal((await path.client.call()).error, undefined)
})

t.test('calls to an exporter behind NAT cross the link', { skip: skip || onlyDeep }, async t => {
  const path = await isthmusPath('http2', { shape, way: 'reverse' })
  t.teardown(() => path.stop())
  t.equal((await path.client.call('/down/1000000')).bytes, 1e6)
  t.equal((await path.client.call('/', { send: to => pump(to, 1e6) })).text, '1000000')
  t.equal(await path.uploaded(), 1e6)
  t.ok(path.link.bytes > 2e6)
})

// Longer than any timer that detects silence, in sidecars and in reverse sessions.
t.test('in-flight calls survive a black-out of 12 s', { skip }, async t => {
  const through = async (protocol: Protocol, way: PathOptions['way']) => {
    const path = await isthmusPath(protocol, { shape, way })
    t.teardown(() => path.stop())
    const { received } = path.client
    const stream = path.client.call('/events/8', { seconds: 120 })
    const upload = path.client.call('/', { send: to => trickle(to, 8, 1000), seconds: 120 })
    await until('both have begun', async () => path.client.received > received && (await path.uploaded()) > 0)
    await path.link.blackout(12)
    t.match([await stream, await upload], [{ bytes: 32 }, { text: '32000' }], `${protocol}, ${way}`)
  }
  // Reverse sessions also pass the caller's own gateway, and proxy/upstream/wan.test.ts has the direct way.
  await Promise.all([through('tcp', 'reverse'), ...(isDeep ? [through('grpc', 'direct'), through('http', 'local')] : [])])
})

for (const way of ['local', 'reverse'] as const) {
  t.test(`${way}: the caller's gateway prefers the near gateway of the peer, and fails over to the far one`, { skip }, async t => {
    const path = await isthmusPath('tcp', { shape, way })
    t.teardown(() => path.stop())
    const far = (await addGateway(path, { ...shape, rtt: 400 })).wan
    const download = () => path.client.call('/down/200000', { fresh: true })
    const farBytes = async () => {
      const before = far.bytes
      t.same(new Set((await Promise.all(Array.from({ length: 10 }, download))).map(({ bytes }) => bytes)), new Set([200_000]))
      return far.bytes - before
    }
    for (let i = 0; i < 8; i += 1) await farBytes()
    t.ok((await farBytes()) < 400_000)
    path.link.set({ down: 1 })
    t.ok((await farBytes()) >= 2_000_000)
  })
}
