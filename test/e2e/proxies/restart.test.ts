// Proxies are restarted under traffic: no request fails, a tunnel continues in the process that opened it, and a successor that cannot start leaves everything
// unchanged.
import { chmodSync } from 'node:fs'
import { connect } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { ProxyCache } from '../../../src/proxy/control/cache.ts'
import { call, isAlive, until, within, type ClusterProcess } from '../../support/processes.ts'
import { startSharedHost } from '../../support/scenes/shared-host.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { startTwoClusters, type Seen } from '../../support/scenes/two-clusters.ts'
import { eventually } from '../../support/until.ts'

const deep = process.env['ISTHMUS_DEEP'] === '1'
const restarts = deep ? 10 : 2
const requests = deep ? 100_000 : 600

/** Sends a text through a tunnel and waits for the echo. */
function conversation(port: number): { say(text: string): Promise<string>; end(): void } {
  const socket = connect(port, '127.0.0.1')
  let problem = ''
  socket.on('error', error => (problem = error.message))
  socket.on('close', () => (problem ||= 'closed'))
  return {
    say(text) {
      const echo = new Promise<string>((resolve, reject) => {
        if (problem !== '') return reject(new Error(problem))
        socket.once('data', chunk => resolve(chunk.toString()))
        socket.once('close', () => reject(new Error(problem)))
        socket.write(text)
      })
      return within(`the echo of ${text}`, echo)
    },
    end: () => void socket.destroy(),
  }
}

t.test('proxies are replaced', async t => {
  const cacheDir = temporaryDirectory('cache')
  const scene = await startTwoClusters({ proxyFlags: { web: ['--cache-dir', cacheDir] } })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const each: [string, ClusterProcess][] = [
    ['web', east],
    ['api', west],
    ['gateway', west],
  ]

  await t.test(`no request of ${requests} fails over ${restarts} restarts of each sidecar and of the gateway`, async t => {
    const isRight = ({ status, json }: { status: number; json: unknown }, body: string) => status === 200 && (json as Seen).body === body
    const tunnel = await until('db is reached', async () => {
      const made = conversation(scene.dbPort)
      return (await made.say('before')) === 'BEFORE' && made
    })
    t.teardown(() => tunnel.end())
    const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 4, fresh: 2, isRight })
    t.teardown(() => traffic.end())
    const took: Record<string, number[]> = { web: [], api: [], gateway: [] }
    const first = new Map(each.map(([name, cluster]) => [name, cluster.pid(name)]))
    for (let i = 0; i < restarts; i += 1) {
      for (const [name, cluster] of each) {
        await traffic.reached(((i + 1) * requests) / (restarts + 1))
        took[name]!.push(Math.round(await cluster.restartProxy(name)))
        t.equal((await call(cluster.adminPort(name), '/ready')).text, 'LIVE\n', `${name} is ready the whole time`)
      }
    }
    await traffic.reached(requests)
    await traffic.end()
    t.same(traffic.failures.slice(0, 10), [], `0 failed of ${traffic.done}`)
    t.comment(`requests ${traffic.done}, ms of a restart: ${JSON.stringify(took)}`)
    t.equal(await tunnel.say('after'), 'AFTER', 'the tunnel goes on where it was opened')
    t.ok(isAlive(first.get('web')!), 'which waits for it')
    tunnel.end()
    await until('the first web ends when nothing is open', () => Promise.resolve(!isAlive(first.get('web')!)))
    t.equal((await west.api('GET', '/v1/agent/services')).text.includes('mesh-gateway'), true, 'the gateway is still registered')
  })

  await t.test('a successor that fails changes nothing, and the next one that can takes over', async t => {
    const pid = east.pid('web')
    const web = east.proxies.get('web')!
    // A cache directory that others can read is refused at the start.
    chmodSync(cacheDir, 0o755)
    process.kill(pid, 'SIGUSR2')
    await until('it says so', () => Promise.resolve(web.log().includes('hot restart failed')), 60_000)
    t.match(web.log(), /"problem":"it ended with exit code 1"/)
    t.equal(east.pid('web'), pid)
    t.equal((await call(east.adminPort('web'), '/ready')).text, 'LIVE\n')
    t.equal((await call(scene.apiPort, '/')).status, 200)

    chmodSync(cacheDir, 0o700)
    await east.restartProxy('web')
    await until('the one before ends', () => Promise.resolve(!isAlive(pid)))
    t.equal((await call(scene.apiPort, '/')).status, 200)
  })
})

for (const workers of ['1', '2']) {
  t.test(`stopping a proxy with ${workers} workers stops its predecessors, also past one that has exited`, async t => {
    const host = await startSharedHost()
    t.teardown(() => host.stop())
    const { cluster } = host
    await host.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'web', Protocol: 'tcp' })
    const port = await host.register('web', 'web')
    const { child } = await cluster.proxy('web', 'sidecar', '--for', 'web', '--workers', workers, '--drain-time', '200ms')
    await host.callerAt(port)
    const inFlight = call(port, '/hold', { timeoutMs: 3_600_000 }).catch((error: unknown) => error)
    await eventually(() => host.held.length === 1)
    await cluster.restartProxy('web')
    const second = cluster.pid('web')
    await cluster.restartProxy('web')
    await eventually(() => !isAlive(second))
    t.equal(child.exitCode, null)
    process.kill(cluster.pid('web'), 'SIGTERM')
    await eventually(() => child.exitCode === 0)
    t.match(await inFlight, { code: 'ECONNRESET' })
  })
}

for (const workers of deep ? ['1', '2'] : ['1'])
  t.test(`a hot restart keeps the quota counters of ${workers} worker(s)`, async t => {
    const scene = await startTwoClusters({ proxyFlags: { api: ['--workers', workers] } })
    t.teardown(() => scene.stop())
    const RateLimits = { InstanceLevel: { RequestsPerSecond: 0.001, RequestsMaxBurst: 20 } }
    await scene.west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http', RateLimits })
    const allowedOf = async (most: number) => {
      let count = 0
      while (count < most && (await call(scene.apiPort, '/')).status !== 429) count += 1
      return count
    }
    await until('the burst is used up', async () => (await allowedOf(20)) < 20)
    const former = scene.west.pid('api')
    await scene.west.restartProxy('api')
    await until('the former process has ended', async () => !isAlive(former))
    t.ok((await allowedOf(20)) < 10, 'the new process grants no new burst')
  })

t.test('neither a stop nor a crash refills a slow quota', async t => {
  const host = await startSharedHost()
  t.teardown(() => host.stop())
  const cache = temporaryDirectory('cache')
  const RateLimits = { InstanceLevel: { RequestsPerSecond: 0.001, RequestsMaxBurst: 2 } }
  await host.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'web', Protocol: 'http', RateLimits })
  const port = await host.register('web', 'web')
  const start = () => host.start('--cache-dir', cache, '--drain-time', '0')
  const status = () => until('the sidecar answers', () => call(port, '/').then(({ status }) => status < 500 && status))
  const saved = () => new ProxyCache(cache, 'web-sidecar-proxy', silentLogger()).loadQuotas()?.tokens[0]![1]
  const first = await start()
  t.equal(await status(), 200, 'the first call passes')
  await first.stop()
  const second = await start()
  t.equal(await status(), 200, 'the call that was left passes after a stop')
  await until('the running proxy has stored both calls', async () => saved()! < 1)
  await second.stop('SIGKILL')
  await start()
  t.equal(await status(), 429, 'no call is left after a crash')
})
