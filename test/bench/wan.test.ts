// The emulated WAN of bench/wan: its link drops packets, and two clusters peer across it.
import t from 'tap'
import { pump } from '../../bench/wan/client.ts'
import { enterNetwork, networkUnavailable } from '../../bench/wan/network.ts'
import { isthmusPath, plainPath } from '../../bench/wan/paths.ts'
import { loudly } from '../support/go-program.ts'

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

t.test('calls to an exporter behind NAT cross the link', { skip }, async t => {
  const path = await isthmusPath('http2', { shape, way: 'reverse' })
  t.teardown(() => path.stop())
  t.equal((await path.client.call('/down/1000000')).bytes, 1e6)
  t.equal((await path.client.call('/', { send: to => pump(to, 1e6) })).text, '1000000')
  t.equal(await path.uploaded(), 1e6)
  t.ok(path.link.bytes > 2e6)
})
