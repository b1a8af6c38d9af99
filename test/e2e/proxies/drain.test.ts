// SIGTERM: a proxy reports not ready, asks callers to use other instances, still accepts connections for a time, lets open requests end, and exits within its
// drain time. A second signal ends it at once.
import { once } from 'node:events'
import { Agent } from 'node:http'
import { connect } from 'node:net'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, until, within, type Running } from '../../support/processes.ts'
import { exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'
import { checkSpeed } from '../../support/speed.ts'

/** Longer than the default, and long enough for the longest time in which a proxy still accepts connections. */
const drainSeconds = 15

function ended(proxy: Running): Promise<{ code: number | null; afterMs: number }> {
  const beganMs = performance.now()
  const end = new Promise<{ code: number | null; afterMs: number }>(resolve =>
    proxy.child.once('exit', code => resolve({ code, afterMs: performance.now() - beganMs })),
  )
  return within('the proxy ends', end, 4 * drainSeconds * 1000)
}

/** A request whose body the test ends. */
function slowRequest(port: number): { finish(): Promise<string> } {
  const socket = connect(port, '127.0.0.1')
  socket.write('POST /slow HTTP/1.1\r\nhost: api\r\ncontent-length: 10\r\n\r\nfirst')
  let heard = ''
  const closed = new Promise<string>((resolve, reject) => {
    socket.on('data', chunk => (heard += chunk.toString()))
    socket.on('error', reject)
    socket.on('close', () => resolve(heard))
  })
  return {
    finish() {
      socket.write('after')
      return closed
    },
  }
}

t.test('a sidecar that is asked to end', async t => {
  const flags = ['--drain-time', String(drainSeconds)]
  const scene = await startTwoClusters({ proxyFlags: { web: flags, gateway: ['--drain-time', '1h', '--workers', '2'] } })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const admin = east.adminPort('web')
  const web = east.proxies.get('web')!
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(() => agent.destroy())
  t.equal((await call(scene.apiPort, '/', { agent })).headers['connection'], undefined)
  const idle = connect(scene.apiPort, '127.0.0.1')
  const idleEnd = new Promise<number>(resolve => idle.once('close', () => resolve(performance.now())))
  idle.on('error', () => {})
  const slow = slowRequest(scene.apiPort)
  await new Promise(resolve => setTimeout(resolve, 100))

  const beganMs = performance.now()
  const end = ended(web)
  web.child.kill('SIGTERM')
  await until('it is not ready', async () => (await call(admin, '/ready')).text === 'NOT READY: draining\n', undefined, 5)
  const last = await call(scene.apiPort, '/', { agent })
  t.match([last.status, last.headers['connection']], [200, 'close'], 'a connection that is kept alive is told to go')
  const late = await call(scene.apiPort, '/')
  t.match([late.status, late.headers['connection']], [200, 'close'], 'a new one is still served')
  t.match(
    await within('the slow request is answered', slow.finish()),
    /^HTTP\/1\.1 200 [^]*"body":"firstafter"/,
    'a request that was under way is answered',
  )
  await until('then it accepts no more', () =>
    call(scene.apiPort, '/').then(
      () => false,
      () => true,
    ),
  )
  t.ok(
    performance.now() - beganMs > drainSeconds * 900,
    'not while the idle connection delays its exit, because the app has no other sidecar',
  )
  const { code, afterMs } = await end
  t.equal(code, 0)
  t.ok(afterMs > (drainSeconds - 0.5) * 1000, `its time is up after ${Math.round(afterMs)} ms`)
  checkSpeed(t, 'it exits', afterMs, (drainSeconds + 2) * 1000)
  t.ok(
    (await within('the idle connection is closed', idleEnd)) - beganMs > (drainSeconds - 0.5) * 1000,
    'an idle connection is closed only then',
  )

  await t.test('the only gateway accepts new calls while it drains an open connection, and a second signal stops it at once', async t => {
    await east.proxy('web', 'sidecar', '--for', 'web')
    await until('a tunnel crosses', async () => (await exchange(scene.dbPort, 'x')) === 'Xbye')
    const tunnel = connect(scene.dbPort, '127.0.0.1').on('error', () => {})
    t.teardown(() => tunnel.destroy())
    tunnel.write('x')
    await within('the tunnel is open', once(tunnel, 'data'))
    const isRegistered = async () => (await west.api('GET', '/v1/agent/services')).text.includes('mesh-gateway')
    const gateway = west.proxies.get('gateway')!
    const end = ended(gateway)
    gateway.child.kill('SIGTERM')
    await until('it drains', async () => (await call(west.adminPort('gateway'), '/ready')).text === 'NOT READY: draining\n')
    t.equal((await call(scene.apiPort, '/')).status, 200, 'a new call passes')
    t.ok(await isRegistered(), 'it is still registered')
    gateway.child.kill('SIGTERM')
    const { code, afterMs } = await end
    t.equal(code, 1, 'the drain was not completed')
    t.notOk(await isRegistered(), 'it has deregistered')
    checkSpeed(t, 'it exits', afterMs, 2500)
  })
})

t.test("a peer's call that is under way is answered when the last of a kind is stopped", async t => {
  const flags = ['--drain-time', String(drainSeconds)]
  const scene = await startTwoClusters({ proxyFlags: { api: flags, gateway: flags } })
  t.teardown(() => scene.stop())
  const { west } = scene
  const isServed = async () => (await call(scene.apiPort, '/', { timeoutMs: 1000 }).catch(() => ({ status: 0 }))).status === 200
  const answerAfter = async (stop: () => unknown) => {
    const before = scene.apiApp.requests()
    const slow = call(scene.apiPort, '/', { headers: { 'x-delay-ms': '3000' }, timeoutMs: 20_000 })
    await until('the request has reached the app', async () => scene.apiApp.requests() > before)
    await stop()
    await until('new calls fail', async () => !(await isServed()))
    return slow
  }
  const answered = { status: 200 }

  t.match(await answerAfter(() => west.proxies.get('gateway')!.child.kill('SIGTERM')), answered, 'the only gateway')
  await west.proxy('second', 'gateway', '--address', `127.0.0.1:${(await freePorts(1))[0]}`)
  await until('calls cross again', isServed)
  t.match(await answerAfter(() => west.api('PUT', '/v1/agent/service/deregister/api')), answered, 'the only instance')
})
