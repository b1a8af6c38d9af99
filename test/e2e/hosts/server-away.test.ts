// The hosts of a cluster go on while their server is away: 100 requests a second between two hosts, none of which fails. With ISTHMUS_DEEP=1 they
// are 500, and the server is away for 10 minutes; ISTHMUS_AWAY_S sets another time in seconds.
import { join } from 'node:path'
import t from 'tap'
import { askUdp, digQuery } from '../../agent/mesh/dns/client.ts'
import { fullPace, halfPace, PacedTraffic, type TrafficReport } from '../../support/paced-traffic.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { reconfigure, restartAgent, startThreeHosts } from '../../support/scenes/three-hosts.ts'

const deep = process.env['ISTHMUS_DEEP'] === '1'
const awayMs = Number(process.env['ISTHMUS_AWAY_S'] ?? (deep ? 600 : 1)) * 1000
t.setTimeout(awayMs + 600_000)

interface Plan {
  ageSeconds: number
  upstreams: { name: string; endpoints: { id: string; healthy: boolean }[] }[]
}

t.test('hosts go on while their server is away', async t => {
  const scene = await startThreeHosts()
  t.teardown(() => scene.stop())
  const { server, a, b, webPort, jobPort, encrypt } = scene
  const planOf = async (name: string) => (await call(a.adminPort(name), '/plan')).json as Plan
  const healthy = async () => (await planOf('web')).upstreams[0]!.endpoints.filter(each => each.healthy).map(({ id }) => id.split('/')[0])
  const answers = async () => (await askUdp(a.ports.dns, digQuery('api.service.consul', 'A')))!.readUInt16BE(6)
  const joined = async (host: ClusterProcess) => (await call(host.ports.http, '/v1/catalog/nodes')).status === 200
  const traffic = new PacedTraffic({
    httpPorts: [webPort],
    appPort: scene.appPort,
    pace: deep ? fullPace : { ...halfPace, perSecond: 100 },
  })
  t.teardown(() => traffic.stop())
  t.ok(await traffic.settled())
  const none = (report: TrafficReport) => {
    const { what, sent, failed, lateHere, slowestMs } = report
    t.comment(`${what}: ${sent} requests, ${failed.length} failed, ${lateHere} late by this process, the slowest took ${slowestMs} ms`)
    t.same(failed, [], what)
  }
  t.equal(await answers(), 2)
  const backup = join(server.directory, 'backup.tgz')
  t.equal((await server.cli('snapshot', 'save', backup)).code, 0)

  none(
    await traffic.during('the server is away', async () => {
      await server.killAgent()
      await new Promise(resolve => setTimeout(resolve, awayMs))
      t.equal(await answers(), 2, 'DNS answers')
      t.ok((await planOf('web')).ageSeconds >= awayMs / 1000)
      await a.restartProxy('web')
    }),
  )
  none(
    await traffic.during('an app ends meanwhile', async () => {
      await traffic.betweenRequests(() => scene.endApp('a'))
      await until('it is not called', async () => String(await healthy()) === 'host-b')
    }),
  )
  none(
    await traffic.during('an agent and a sidecar restart meanwhile', async () => {
      await a.proxies.get('job')!.stop('SIGKILL')
      await restartAgent(a)
      const began = performance.now()
      await a.proxy('job', 'sidecar', '--for', 'job')
      t.comment(`the sidecar is ready ${Math.round(performance.now() - began)} ms after the start of its process`)
      t.equal((await call(jobPort, '/')).status, 200)
      t.equal((await call(a.ports.http, '/v1/agent/service/job')).status, 200)
      t.equal(await answers(), 2, 'DNS answers')
      t.match(
        (await call(a.ports.http, '/v1/agent/metrics?format=prometheus')).text,
        /server_silence_seconds\{component="agent"\} (?:0\.\d|[1-9])/,
      )
    }),
  )
  none(
    await traffic.during(
      'the server is back',
      async () => {
        await server.restartAgent()
        await until('the hosts are connected', async () => (await joined(a)) && joined(b))
        await until('callers know the present state', async () => (await planOf('web')).ageSeconds < 5)
        t.same(await healthy(), ['host-b'])
      },
      1000,
    ),
  )
  none(
    await traffic.during(
      'another host takes the place of the server',
      async () => {
        await server.agent.stop()
        const next = await ClusterProcess.startInsecure('dc1', { server: true, node_name: 'server', encrypt, bind_addr: '127.0.0.4' })
        t.teardown(() => next.stop())
        await Promise.all([a, b].map(host => reconfigure(host, { retry_join: [`127.0.0.4:${next.ports.server}`] })))
        t.equal((await next.cli('snapshot', 'restore', backup)).code, 0)
        await until('the hosts are connected', async () => (await joined(a)) && joined(b))
        await b.api('PUT', '/v1/agent/service/register', { Name: 'new', Port: 9 })
        t.match((await next.api('GET', '/v1/catalog/service/new')).json, [{ Node: 'host-b' }])
      },
      1000,
    ),
  )
})
