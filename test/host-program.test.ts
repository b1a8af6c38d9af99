// The library in programs and on hosts that differ from ours: an idle event loop, an instrumented node:http, a native module that does not load.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { startCollector } from './support/collector.ts'
import { freePorts } from './support/free-ports.ts'
import { cliPath } from './support/processes.ts'

const node = (args: string[], env = {}) => promisify(execFile)(process.execPath, args, { env: { ...process.env, ...env } })
const output = async (source: string, env = {}) => (await node(['--input-type=module', '-e', source], env)).stdout
const library = "const { startAgent, startSidecar, silentLogger } = await import('isthmus'), logger = silentLogger()"

t.test('serving() keeps a program alive while the agent is down, until the sidecar is closed', async t => {
  const [port] = await freePorts(1)
  const source = `${library}
    const sidecar = await startSidecar({ agent: { url: 'http://127.0.0.1:${port}' }, proxyId: 'api-sidecar-proxy', logger })
    setTimeout(() => sidecar.close(), 1000).unref()
    await sidecar.serving().catch(error => console.log(error.message))`
  t.equal(await output(source), 'the proxy was closed\n')
})

t.test("an app's instrumentation of node:http sees no request of ours", async t => {
  const collector = await startCollector()
  t.teardown(() => collector.close())
  const [port, upstream] = await freePorts(2)
  const Config = { protocol: 'http', isthmus_trace_endpoint: new URL(collector.url).origin, isthmus_trace_percent: 100 }
  const Upstreams = [{ DestinationName: 'api', LocalBindPort: upstream, Config: { protocol: 'http' } }]
  const service = { Name: 'web', Connect: { SidecarService: { Port: port, Proxy: { Config, Upstreams } } } }
  const source = `import http from 'node:http'
    import { syncBuiltinESMExports } from 'node:module'
    const { request } = http
    http.request = (...args) => (console.log('traced'), request(...args))
    syncBuiltinESMExports()
    ${library}
    const agent = await startAgent({ dev: true, env: {}, settings: { ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } } }, { logger })
    await fetch(agent.httpUrl + '/v1/agent/service/register', { method: 'PUT', body: '${JSON.stringify(service)}' })
    const sidecar = await startSidecar({ agent: agent.address, proxyId: 'web-sidecar-proxy', logger })
    await sidecar.serving()
    await (await fetch('http://127.0.0.1:${upstream}')).text()
    await sidecar.close()
    await agent.close()`
  t.same(await output(source), '', 'the program prints nothing')
  t.same(collector.spans.length, 1, 'its span is sent')
})

t.test("if lmdb's binary does not load, the agent names the remedy, and the library still loads", async t => {
  const env = { LMDB_PREBUILD: t.testdir({ build: { Release: { 'lmdb.node': 'for another system' } } }) }
  const agent = node([cliPath, 'agent', '--data-dir', `${t.testdirName}/data`, '--bind', '127.0.0.1'], env)
  await t.rejects(agent, { code: 1, stderr: /native module of lmdb.*lmdb\.node.*glibc 2\.34.*npm rebuild lmdb/ })
  t.equal(await output(`${library}; console.log(typeof startSidecar)`, env), 'function\n')
})
