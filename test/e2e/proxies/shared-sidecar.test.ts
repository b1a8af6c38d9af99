// `isthmus sidecar --all` follows the registrations of its host, and keeps its services apart.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { drainTimes } from '../../../src/proxy/drain-times.ts'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts, isFree } from '../../support/free-ports.ts'
import { call, ClusterProcess, isAlive, until } from '../../support/processes.ts'
import { rootToken, startSharedHost } from '../../support/scenes/shared-host.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { eventually } from '../../support/until.ts'

const byName = 'http://api.virtual.consul/'

for (const workers of [1, 2]) {
  t.test(`with ${workers} workers`, { skip: workers === 2 && onlyDeep }, async t => {
    const host = await startSharedHost()
    t.teardown(() => host.stop())
    const { cluster } = host
    const cache = join(cluster.directory, 'plans')
    const flags = ['--workers', String(workers), '--cache-dir', cache, '--max-connections', '12', '--drain-time', '60s']
    const [webProxy, jobProxy, scrape] = (await freePorts(3)) as [number, number, number]
    await host.register('api', 'web')
    const web = await host.register('web', 'api', {
      Config: { isthmus_http_proxy_port: webProxy, envoy_prometheus_bind_addr: `127.0.0.1:${scrape}` },
    })
    const takenPorts = await freePorts(2)
    const squatter = createServer(socket => socket.destroy())
      .listen(takenPorts[1], '127.0.0.1')
      .unref()
    const blocked = await host.register('blocked', 'api', { AccessLogs: { Enabled: true, Type: 'file', Path: '/missing/log' } }, takenPorts)
    const all = await host.start(...flags)
    const jobPorts = await freePorts(2)
    const job = await host.register('job', 'api', {}, jobPorts)

    await t.test('each service has its own identity, intentions, quotas and metrics', async t => {
      t.same(await host.callerAt(web), 'web', 'web calls with its own identity')
      t.same(await host.callerAt(job), 'job', 'job calls with its own identity')
      await host.register('job', 'api', { Config: { isthmus_http_proxy_port: jobProxy } }, jobPorts)
      t.same(await host.callerAt(webProxy, byName), 'web', "web's HTTP proxy calls as web")
      t.same(await host.callerAt(jobProxy, byName), 'job', "job's HTTP proxy calls as job")
      for (const [status, source] of [
        [403, { Action: 'deny' }],
        [429, { Action: 'allow', Limits: { RequestsPerSecond: 1 } }],
      ] as const) {
        await host.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'job', ...source }] })
        await until(`job gets ${status}`, async () => (await call(job, '/')).status === status)
        t.equal((await call(web, '/')).text, 'web')
      }
      await host.api('DELETE', '/v1/config/service-intentions/api')
      const { text } = await host.admin('/metrics')
      const denied = [...text.matchAll(/^isthmus_proxy_requests_total\{(?=.*"outbound")(?=.*"4xx").*service="(\w+)"/gm)]
      t.same(
        denied.map(each => each[1]),
        ['job'],
      )
      t.equal(text.match(/^# TYPE isthmus_proxy_requests_total/gm)?.length, 1)
      t.match(text, /^isthmus_sidecar_ready\{service="blocked".* 0$/m)
      t.same(
        [...new Set((await call(scrape, '/metrics')).text.match(/service="\w+"/g))],
        ['service="web"'],
        'the scrape port of web has only the metrics of web',
      )
    })

    await t.test('a hot restart loses no request, despite a broken service', async t => {
      const traffic = new SteadyTraffic(web, { keepAlive: 1, fresh: 1 })
      const restarted = cluster.restartProxy('all')
      const late = await host.register('late', 'late')
      await host.callerAt(late)
      const lateTraffic = new SteadyTraffic(late, { keepAlive: 0, fresh: 1 })
      await restarted
      await eventually(() => all.child.exitCode === 0)
      await traffic.reached(traffic.done + 20)
      await Promise.all([traffic.end(), lateTraffic.end()])
      t.same(lateTraffic.failures, [], 'nor of a service that is registered meanwhile')
      t.same(traffic.failures, [])
      t.equal((await call(scrape, '/metrics')).status, 200)
      t.match(all.log(), /"proxy":"blocked-sidecar-proxy".*access log \/missing\/log/)
      squatter.close()
      t.equal(await host.callerAt(blocked), 'blocked')
    })

    await t.test('an overloaded service is limited alone', async t => {
      const flood = Array.from({ length: 40 }, () =>
        connect(job, '127.0.0.1')
          .on('error', () => {})
          .resume(),
      )
      await eventually(() => flood.filter(each => !each.closed).length <= 12 * workers)
      t.equal((await call(web, '/')).text, 'web')
      for (const each of flood) each.destroy()
      t.equal(await host.callerAt(job), 'job')
    })

    await t.test('a removed service drains, and passes on its ports but not its identity', async t => {
      const inFlight = call(job, '/hold')
      await eventually(() => host.held.length === 1)
      const files = readdirSync(cache).filter(name => name.endsWith('.json'))
      await host.deregister('job')
      await host.register('next', 'api', {}, jobPorts)
      await host.state('next', /^(?![^]*(?:has no sidecar|does not answer))/)
      t.equal(await host.callerAt(job), 'next', 'the removed sidecar no longer accepts, so it cannot pass the check of the new one')
      await host.state('next', /LIVE/)
      t.equal(await host.callerAt(job), 'next')
      host.held.pop()!.end('done')
      t.equal((await inFlight).text, 'done')
      await eventually(() => files.filter(name => !readdirSync(cache).includes(name)).length === 2)
      t.ok(await isFree(jobProxy))
      t.notMatch((await host.admin('/metrics')).text, 'service="job"')
    })

    await t.test('it starts from its cache, and leaves alone a sidecar that another process serves', async t => {
      const pid = cluster.pid('all')
      const inFlight = call(job, '/hold')
      await eventually(() => host.held.length === 1)
      process.kill(pid)
      await delay(4 * drainTimes.quietMs)
      t.equal((await call(web, '/')).status, 200, 'an idle sidecar serves while another one delays the exit')
      host.held.pop()!.end('done')
      await inFlight
      await eventually(() => !isAlive(pid))
      await host.deregister('blocked')
      const own = await cluster.proxy('next', 'sidecar', '--for', 'next')
      await cluster.killAgent()
      await host.start(...flags)
      t.equal(await host.callerAt(web), 'web')
      await host.state('next', /on standby/)
      await own.stop()
      t.equal(await host.callerAt(job), 'next', 'until that has stopped')
      await cluster.restartAgent()
      await until('the sidecar that was deregistered meanwhile is closed', () => isFree(blocked))
      await cluster.proxy('own', 'sidecar', '--as', 'own', '--port', String(host.appPort))
      await host.callerAt(await host.register('later', 'own'))
      t.match((await host.admin('/ready?for=own')).text, 'dedicated')
    })
  })
}

for (const workers of ['1', '2'])
  t.test(`with ACLs and ${workers} workers, each service uses its own token`, { skip: workers === '1' && onlyDeep }, async t => {
    const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: rootToken } }
    const host = await startSharedHost({ acl, default_intention_policy: 'allow' })
    t.teardown(() => host.stop())
    const tokens = join(host.cluster.directory, 'tokens')
    mkdirSync(tokens)
    const issue = async (ServiceName: string) => {
      const { text, json } = await host.api('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName }] })
      writeFileSync(join(tokens, `${ServiceName}.token`), text)
      return (json as { AccessorID: string }).AccessorID
    }
    const accessors = [await issue('api')]
    const api = await host.register('api', 'api')
    const web = await host.register('web', 'api')
    const all = await host.start('--token-dir', tokens, '--workers', workers)
    t.equal(await host.callerAt(api), 'api')
    await host.state('web', /service:write/)
    accessors.push(await issue('web'))
    t.equal(await host.callerAt(web), 'web')
    for (const each of accessors) await host.api('DELETE', `/v1/acl/token/${each}`)
    await eventually(() => all.log().includes('cannot list the sidecars'))
    await issue('zone')
    t.equal(await host.callerAt(await host.register('zone', 'api')), 'zone', 'any valid token lists the sidecars')
    t.equal((await call(web, '/')).text, 'web', 'a sidecar with a deleted token keeps its plan')

    const restarted = host.cluster.restartProxy('all')
    await eventually(() => all.log().includes('the agent refuses most sidecars'))
    t.equal((await call(web, '/')).text, 'web', 'a hot restart waits while most tokens are refused')
    await issue('api')
    const ofWeb = await issue('web')
    await restarted
    await host.api('DELETE', `/v1/acl/token/${ofWeb}`)
    const traffic = new SteadyTraffic(api, { keepAlive: 1, fresh: 1 })
    await host.cluster.restartProxy('all')
    await until('the port of web is closed', () => isFree(web))
    await traffic.end()
    t.same(traffic.failures, [], 'but not for one')
    t.match(all.log(), /"proxy":"web-sidecar-proxy".*the hot restart stops this sidecar/)
    await issue('web')
    t.equal(await host.callerAt(web), 'web')
  })

t.test('services that exceed their share of the process lose no request and no byte', async t => {
  const host = await startSharedHost()
  t.teardown(() => host.stop())
  await host.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'db', Protocol: 'tcp' })
  // On a busy machine, this burst outlasts the default timeouts.
  for (const Name of ['api', 'db'])
    await host.api('PUT', '/v1/config', { Kind: 'service-resolver', Name, ConnectTimeout: '2m', RequestTimeout: '2m' })
  const ports = [await host.register('api', 'api'), await host.register('db', 'db')]
  await host.start()
  for (const port of ports) await until('a call succeeds', async () => (await call(port, '/')).status === 200)
  const calls = Array.from({ length: 300 }, async (_, i) => {
    const body = randomBytes(1 + 5 * i * i)
    const response = await fetch(`http://127.0.0.1:${ports[i % 2]}/`, { method: 'POST', body })
    return body.equals(Buffer.from(await response.arrayBuffer()))
  })
  t.equal((await Promise.all(calls)).filter(Boolean).length, 300)
})

t.test('multiplexed calls count against the limit, and an agent that lost its data removes nothing', async t => {
  const host = await startSharedHost({ limits: { http_max_conns_per_client: 3 } })
  t.teardown(() => host.stop())
  const { cluster } = host
  const other = await host.register('other', 'other')
  await host.register('api', 'api')
  const callers = [await host.register('a', 'api'), await host.register('b', 'api')]
  const all = await host.start('--max-connections', '12')
  for (const port of [other, ...callers]) await host.callerAt(port)
  let refused = 0
  const calls = Array.from({ length: 20 }, (_, i) =>
    call(callers[i % 2]!, '/hold').then(({ status }) => (refused += Number(status === 503))),
  )
  await eventually(() => refused + host.held.length === 20)
  t.equal(host.held.length, 12)
  t.equal((await call(other, '/')).text, 'other')
  for (const response of host.held) response.end()
  await Promise.all(calls)

  await cluster.killAgent()
  rmSync(join(cluster.directory, 'data'), { recursive: true })
  await cluster.restartAgent()
  await until('the new agent has a service', () => host.register('new', 'new'))
  // The host remembers its cluster, so a new sidecar refuses this one, too.
  await host.state('new', /another cluster/)
  t.equal((await host.admin('/ready?for=other')).text, 'LIVE\n')
  all.child.kill()
  t.same(await once(all.child, 'exit'), [0, null])
  t.match((await cluster.cli('sidecar', '--all', '--http-proxy', '127.0.0.1:1')).stderr, 'isthmus_http_proxy_port')
})

t.test('it follows a client agent, also without a server', async t => {
  const encrypt = randomBytes(32).toString('base64')
  const server = await ClusterProcess.startInsecure('dc1', { node_name: 'server', server: true, encrypt })
  t.teardown(() => server.stop())
  const host = await startSharedHost({ server: false, encrypt, retry_join: [`127.0.0.1:${server.ports.server}`] })
  t.teardown(() => host.stop())
  await host.start()
  const [web, job] = [await host.register('web', 'web'), await host.register('job', 'web')]
  t.same(await host.callerAt(web), 'web', 'web calls with its own identity')
  t.same(await host.callerAt(job), 'job', 'job calls with its own identity')
  await server.killAgent()
  await host.cluster.restartProxy('all')
  await host.deregister('job')
  await until('the port of job is closed', () => isFree(job))
  t.equal((await call(web, '/')).text, 'web')
})
