// A call that fails leaves a log line: at warn where a sidecar does not reach its own app, with the limit and its setting where time ran out.
import { createServer, type RequestListener } from 'node:http'
import { connect, type AddressInfo } from 'node:net'
import { mock } from 'node:test'
import { pino } from 'pino'
import t from 'tap'
import { silentLogger, startAgent, startSidecar } from '../src/index.ts'
import { FailureLog } from '../src/proxy/telemetry/failure-log.ts'
import { freePorts } from './support/free-ports.ts'
import { until } from './support/until.ts'

interface Line {
  level: number
  msg: string
  count: number
  detail?: string
}

const [info, warn] = [30, 40]

t.test('failed calls are logged once for each cause, with what to look at', async t => {
  const flags = { node_name: 'alpha', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const put = (path: string, body: object) => fetch(agent.httpUrl + path, { method: 'PUT', body: JSON.stringify(body) })
  const [port, apiSidecar, webSidecar, appPort] = (await freePorts(4)) as [number, number, number, number]
  const lines: Record<string, Line[]> = { api: [], web: [] }
  await put('/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const registerApi = (Config: object) =>
    put('/v1/agent/service/register', {
      Name: 'api',
      Port: appPort,
      Connect: { SidecarService: { Port: apiSidecar, Checks: [], Proxy: { Config } } },
    })
  await registerApi({})
  const proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port }] }
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Port: webSidecar, Proxy: proxy } } })
  const sidecars = await Promise.all(
    ['api', 'web'].map(name => {
      const logger = pino({ level: 'info' }, { write: (text: string) => void lines[name]!.push(JSON.parse(text) as Line) })
      return startSidecar({ agent: { url: agent.httpUrl }, proxyId: `${name}-sidecar-proxy`, logger })
    }),
  )
  t.teardown(() => Promise.all(sidecars.map(each => each.close())))
  await Promise.all(sidecars.map(each => each.ready()))
  const call = async () => {
    const answer = await fetch(`http://127.0.0.1:${port}/`)
    return [answer.status, await answer.text()]
  }
  const said = (name: string) => lines[name]!.filter(({ count }) => count !== undefined).map(({ level, count, msg }) => [level, count, msg])

  for (let i = 0; i < 3; i += 1) t.equal((await call())[0], 503)
  t.same(said('api'), [[warn, 1, `cannot reach the app at 127.0.0.1:${appPort}: ECONNREFUSED`]])
  t.same(said('web')[0], [info, 1, 'a call to api failed: remote connection failure'])

  // The timeout is set only now, because on a busy machine it could expire before a connection is refused.
  await registerApi({ local_request_timeout_ms: 200 })
  await until('the sidecar has the timeout', async () => JSON.stringify(sidecars[0]!.status.plan()).includes('"localRequestTimeoutMs":200'))
  const silent: RequestListener = () => {}
  const app = createServer(silent)
  await new Promise<void>(resolve => app.listen(appPort, '127.0.0.1', resolve))
  t.equal((app.address() as AddressInfo).port, appPort)
  t.teardown(() => {
    app.closeAllConnections()
    app.close()
  })
  await until('the app is asked', async () => (await call())[0] === 504)
  t.same(await call(), [504, 'upstream request timeout'])
  t.same(said('api').at(-1), [
    warn,
    1,
    `a call to the app at 127.0.0.1:${appPort} was not answered within 200ms: local_request_timeout_ms of its proxy or LocalRequestTimeoutMs of its service-defaults sets this limit`,
  ])

  await put('/v1/config', { Kind: 'service-resolver', Name: 'api', RequestTimeout: '100ms' })
  const expected = 'a call to api was not answered within 100ms: RequestTimeout of its service-router or service-resolver sets this limit'
  await until('the shorter limit of the caller', async () => {
    await call()
    return said('web').some(([, , text]) => text === expected)
  })
  t.equal(lines['web']!.find(({ msg }) => msg === expected)!.detail, '100ms: RequestTimeout of its service-router or service-resolver')

  for (const bytes of ['PING\r\n', 'GET / HTTP/1.1\r\n\r\n'])
    await new Promise(resolve => connect(port, '127.0.0.1').resume().once('close', resolve).write(bytes))
  t.match(
    said('web').filter(([, , text]) => String(text).startsWith('refused')),
    [
      [warn, 1, /^refused a connection to api: the caller does not speak the protocol .* Protocol = "tcp"/],
      [info, 1, 'refused a malformed request to api: missing host'],
    ],
  )
})

t.test('failures of the next ten seconds are counted and logged together', t => {
  mock.timers.enable({ apis: ['setTimeout'] })
  t.teardown(() => mock.timers.reset())
  const counts: number[] = []
  const failures = new FailureLog(pino({}, { write: (text: string) => void counts.push((JSON.parse(text) as Line).count) }))
  const fail = (times: number) => {
    for (let i = 0; i < times; i += 1) failures.report('info', 'api', 'a call to api failed: overflow')
    return [...counts]
  }
  t.same(fail(5), [1])
  mock.timers.tick(10_000)
  t.same(fail(2), [1, 4])
  mock.timers.tick(10_000)
  t.same(fail(0), [1, 4, 2])
  mock.timers.tick(10_000)
  t.same(fail(1), [1, 4, 2, 1], 'after ten quiet seconds the next one is logged at once')
  t.end()
})
