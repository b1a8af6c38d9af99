// A listener follows its address, and serves the callers that still know the former one.
import { once } from 'node:events'
import { connect } from 'node:net'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { Listener } from '../../../src/proxy/sockets/listener.ts'
import { ListeningSockets } from '../../../src/proxy/sockets/listening-sockets.ts'
import { RebindingListener } from '../../../src/proxy/sockets/rebinding-listener.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLoopback } from '../../support/needs.ts'

const [first, second] = ['127.0.0.1', '127.0.0.2']
const skip = await needsLoopback(second)

async function startMoved(t: Test, mayOverlap = true) {
  const [port] = (await freePorts(1)) as [number]
  const sockets = new ListeningSockets()
  const options = { purpose: 'public', logger: silentLogger(), sockets, onConnection: (socket: { destroy(): void }) => socket.destroy() }
  const listener = new RebindingListener(at => new Listener({ ...options, at }))
  t.teardown(() => listener.close())
  const moveTo = (address: string) => listener.moveTo({ address, port }, { mayOverlap })
  await moveTo(first)
  const timers = t.capture(globalThis, 'setTimeout', (() => ({ unref() {} })) as never)
  const moved = moveTo(second)
  const [endOverlap] = timers.args().map(([run]) => run as () => void)
  timers.restore()
  await moved
  const ifOpen = (host: string) =>
    once(connect(port, host), 'close').then(
      () => [host],
      () => [],
    )
  const open = async () => (await Promise.all([first, second].map(ifOpen))).flat()
  return { listener, sockets, moveTo, endOverlap, open }
}

t.test('the former address stays open for a while, if that is allowed', { skip }, async t => {
  const { open, endOverlap } = await startMoved(t)
  t.strictSame(await open(), [first, second], 'during the overlap')
  endOverlap!()
  t.strictSame(await open(), [second], 'after it')
  t.strictSame(await (await startMoved(t, false)).open(), [second], 'without an overlap')
})

t.test('a listener can move back during the overlap', { skip }, async t => {
  const { listener, moveTo, endOverlap } = await startMoved(t)
  await moveTo(first)
  endOverlap!()
  t.ok(listener.current!.listening)
})

t.test('both addresses close with the proxy, and at a hot restart', { skip }, async t => {
  for (const end of ['close', 'stop', 'handOver'] as const) {
    const { listener, sockets, open } = await startMoved(t)
    if (end === 'close') listener.close()
    else sockets[end]()
    t.strictSame(await open(), [], end)
  }
})
