// The traffic summary of a cluster with two servers: web runs beside a client agent of the server that does not lead, api on the leading one.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { Closing } from '../../../../src/lib/closing.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { decode } from '../../../../src/lib/shape.ts'
import { TrafficSummary } from '../../../../src/mesh/diagnostics/traffic-summary.ts'
import { startSidecar } from '../../../../src/proxy/sidecar.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { call, until } from '../../../support/processes.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

const portOf = (url: string) => Number(new URL(url).port)
const put = (url: string, path: string, body: unknown) => call(portOf(url), path, { method: 'PUT', body })

t.test('any agent tells the traffic of the proxies of all hosts', async t => {
  const logger = silentLogger()
  const closing = new Closing()
  t.teardown(() => closing.close())
  const keep = <T extends { close(): unknown }>(part: T) => closing.keep(part, async each => void (await each.close()))
  const cluster = keep(await severalServers({ settings: { default_intention_policy: 'deny' } }))
  const [first, second] = [await cluster.start('s1'), await cluster.start('s2')]
  const settings = {
    node_name: 'host',
    server: false,
    bind_addr: '127.0.0.1',
    data_dir: t.testdir(),
    encrypt: Buffer.alloc(32, 1).toString('base64'),
    retry_join: [`127.0.0.1:${second.parts.servers.own.nodePort}`],
    ports: { http: 0, dns: -1 },
  }
  const { httpUrl: host } = keep(await startAgent({ settings }, { logger }))
  const app = keep(createServer((request, response) => response.writeHead(request.url === '/fail' ? 500 : 200).end()))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  const [upstream, apiPort, webPort] = (await freePorts(3)) as [number, number, number]
  await put(first.url, '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const start = async (url: string, Name: string, SidecarService: object) => {
    await put(url, '/v1/agent/service/register', { Name, Port: (app.address() as AddressInfo).port, Connect: { SidecarService } })
    const sidecar = keep(await startSidecar({ proxyId: `${Name}-sidecar-proxy`, agent: { url }, cacheDir: '', logger }))
    await sidecar.serving()
    return sidecar
  }
  const api = await start(first.url, 'api', { Port: apiPort })
  await start(host, 'web', { Port: webPort, Proxy: { Upstreams: [{ DestinationName: 'api', LocalBindPort: upstream }] } })
  /** Calls `path` until the summary has problems of all these kinds. */
  const seen = (path: string, ...kinds: string[]) =>
    until(kinds.join(), async () => {
      await call(upstream, path)
      const summary = decode(TrafficSummary, (await call(portOf(host), '/v1/isthmus/traffic')).json)
      return summary.ok && kinds.every(kind => summary.value.problems.some(each => each.kind === kind)) && summary.value
    })

  t.same([first.parts.traffic.reports.ask, second.parts.traffic.reports.ask], [undefined, undefined], 'no reports until it is asked for')
  const denied = await seen('/', 'intention-missing')
  t.same(
    denied.problems.find(({ kind }) => kind === 'intention-missing'),
    {
      kind: 'intention-missing',
      severity: 'critical',
      service: 'api',
      peer: '',
      source: 'web',
      destination: 'api',
      text: 'Calls from web to api are denied: no intention allows them.',
      advice: 'See why: isthmus why web api',
      commands: [['isthmus', 'why', 'web', 'api']],
    },
  )

  await put(first.url, '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'allow' }] })
  const { services } = await seen('/fail', 'app-failing', 'upstream-failing')
  const web = services.find(({ service }) => service === 'web')!
  t.match(web, { proxies: 1, proxiesReporting: 1, requests: 0, p50Ms: null, upstreams: [{ service: 'api', peer: '', p99Ms: Number }] })
  t.equal(Math.round(web.certificateSeconds! / 3600), 72)

  await api.close()
  const down = await until('api is down', async () => (await seen('/', 'proxy-down')).proxies.find(each => each.service === 'api'))
  t.match(down, { proxyId: 'api-sidecar-proxy', node: 's1', state: 'down' })

  const refusing = t.capture(second.view, 'txn', () => Promise.reject(new Error('no space')))
  await put(second.url, '/v1/kv/a', 'b')
  refusing.restore()
  t.match((await seen('/', 'store-failing')).problems[0], { text: 'Writes fail at server s2: no space.' })
})
