// `isthmus connect envoy`, and the commands of a real Consul for its Envoys, against our agent.
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { echo } from '../edge/scene.ts'
import { consulBin, consulCli } from '../interop/consul-process.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, isAlive, start, until } from '../support/processes.ts'
import { statsdSink } from '../support/statsd-sink.ts'
import { needsProc } from '../support/needs.ts'
import { envoyBin, skip, startHost } from './envoy.ts'

t.setTimeout(600_000)

// The agents inherit it. Their directories are below this one.
process.env['ISTHMUS_ACCESS_LOG_DIRS'] = tmpdir()

async function startScene(t: Test) {
  const { cluster } = await startHost(t, 'dc1')
  const app = createServer(echo('api')).listen(0, '127.0.0.1').unref()
  await once(app, 'listening')
  const [upstream, admin, metrics, gateway] = (await freePorts(4)) as [number, number, number, number]
  const log = join(cluster.directory, 'access.log')
  const Config = { protocol: 'http', envoy_prometheus_bind_addr: '127.0.0.1:0' }
  await cluster.api('PUT', '/v1/config', {
    Kind: 'proxy-defaults',
    Name: 'global',
    Config,
    AccessLogs: { Enabled: true, Type: 'file', Path: log },
  })
  const register = (service: object) => cluster.api('PUT', '/v1/agent/service/register', service)
  const Port = (app.address() as AddressInfo).port
  await register({ Name: 'api', Port, Connect: { SidecarService: {} } })
  await register({
    Name: 'web',
    Port: 9,
    Connect: {
      SidecarService: {
        Proxy: {
          Config: { envoy_prometheus_bind_addr: `127.0.0.1:${metrics}` },
          Upstreams: [{ DestinationName: 'api', LocalBindPort: upstream }],
        },
      },
    },
  })
  await cluster.proxy('api', 'sidecar', '--for', 'api')
  const run = async (program: string[], ...flags: string[]) => {
    const common = [`-http-addr=127.0.0.1:${cluster.ports.http}`, '-envoy-binary', envoyBin!, '-ignore-envoy-compatibility']
    const own = ['--', '--concurrency', '1', '--file-flush-interval-msec', '100']
    const running = start(program[0]!, [...program.slice(1), 'connect', 'envoy', ...common, ...flags, ...own])
    t.teardown(() => running.stop())
    return running
  }
  const crosses = () => until('a request crosses', async () => (await call(upstream, '/')).status === 200)
  return { cluster, admin, metrics, gateway, log, run, crosses }
}

const isthmus = [process.execPath, cliPath]

t.test('it runs a sidecar with metrics and an access log, and ends with it', { skip: skip || needsProc() }, async t => {
  const { admin, metrics, log, run, crosses } = await startScene(t)
  const running = await run(isthmus, '-sidecar-for', 'web', '-admin-bind', `127.0.0.1:${admin}`)
  await crosses()
  t.match(
    (await call(metrics, '/metrics')).text,
    /^envoy_cluster_upstream_rq_total\{(?=.*consul_source_service="web")(?=.*consul_destination_service="api").*\} [1-9]/m,
  )
  t.match(
    (await call(metrics, '/metrics')).text,
    /^envoy_cluster_upstream_rq_total\{(?=.*_target="api.default.dc1")(?=.*_datacenter="dc1")(?=.*_routing_type="internal")[^]*^envoy_http_downstream_rq_total\{(?=.*consul_upstream_service="api")(?=.*consul_upstream_datacenter="dc1")/m,
  )
  t.equal((await call(metrics, '/quitquitquit', { method: 'POST' })).status, 404)
  t.ok(await until('it has logged', async () => /"upstream_cluster":"api\.default\.dc1\.internal/.test(readFileSync(log, 'utf8'))))
  const { config_path: file } = ((await call(admin, '/server_info')).json as any).command_line_options
  const [envoy] = readFileSync(`/proc/${running.child.pid}/task/${running.child.pid}/children`, 'utf8').split(' ').map(Number)
  await running.stop()
  t.same(running.child.exitCode, 0, 'the command exits with 0')
  t.same(isAlive(envoy!), false, 'the Envoy has ended')
  t.same(existsSync(file), false, 'the bootstrap file is removed')
})

t.test('a statsd sink may have a host name', { skip }, async t => {
  const [{ cluster, admin, run }, sink] = [await startScene(t), await statsdSink(t)]
  const Config = { envoy_statsd_url: `udp://localhost:${sink.port}`, envoy_stats_flush_interval: '200ms' }
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config })
  await run(isthmus, '-sidecar-for', 'web', '-admin-bind', `127.0.0.1:${admin}`)
  t.ok(await until('metrics arrive', async () => sink.lines().some(line => line.startsWith('envoy.'))))
})

t.test('it registers gateways, and says what is missing', { skip }, async t => {
  const { cluster, admin, gateway, run } = await startScene(t)
  await run(isthmus, '-gateway=mesh', '-register', '-address', `127.0.0.1:${gateway}`, '-admin-bind', `127.0.0.1:${admin}`)
  t.ok(
    await until(
      'it is healthy',
      async () => ((await cluster.api('GET', '/v1/health/service/mesh-gateway?passing')).json as object[]).length === 1,
    ),
  )
  const [entry, outside, second] = (await freePorts(3)) as [number, number, number]
  const template = `{{ GetAllInterfaces | include "network" "127.0.0.0/8" | attr "address" }}:${entry}`
  await run(isthmus, '-gateway=ingress', '-register', '-address', template, '-admin-bind', `127.0.0.1:${second}`)
  t.ok(await until('an ingress gateway says that it is ready', async () => (await call(entry, '/ready')).status === 200))
  const binds = ['-bind-address', `inner=0.0.0.0:${outside}`, '-deregister-after-critical', '1h']
  await cluster.cli('connect', 'envoy', '-gateway=terminating', '-register', '-address', '127.0.0.9', ...binds, '-bootstrap')
  t.match((await cluster.api('GET', '/v1/agent/service/terminating-gateway')).json, {
    Address: '127.0.0.9',
    Port: 8443,
    Proxy: {
      Config: { envoy_gateway_no_default_bind: true, envoy_gateway_bind_addresses: { inner: { address: '0.0.0.0', port: outside } } },
    },
  })
  t.match(
    (await cluster.cli('connect', 'envoy', '-sidecar-for', 'api', '-bootstrap')).stdout,
    /^(?![^]*envoy_prometheus_bind_addr)\{/,
    'port 0 opens no port',
  )
  const failure = async (...flags: string[]) => (await cluster.cli('connect', 'envoy', ...flags)).stderr
  t.match(await failure('-gateway=api'), /no api gateway; add --register/)
  t.match(await failure('-gateway=mesh', '-expose-servers'), /WAN federation/)
  t.match(await failure(), /give --sidecar-for/)
  t.match(await failure('-proxy-id', 'web'), /web is neither a sidecar nor a gateway/)
  t.match(await failure('-sidecar-for', 'web', '-envoy-binary', 'no-such-envoy'), /not found in \$PATH; install Envoy/)
  t.match(await failure('-sidecar-for', 'web', '-grpc-addr', 'https://127.0.0.1:1'), /needs the CA of its certificate/)
  await cluster.api('PUT', '/v1/config', {
    Kind: 'proxy-defaults',
    Name: 'global',
    Config: { protocol: 'http', envoy_stats_config_json: '{' },
  })
  t.match(await failure('-sidecar-for', 'web', '-bootstrap'), /envoy_stats_config_json .* must be JSON/)
})

t.test(
  "Consul's own commands work unchanged",
  { skip: skip || (consulBin === undefined && 'there is no Consul (CONSUL_BIN)') },
  async t => {
    const { cluster, admin, metrics, run, crosses } = await startScene(t)
    await run([consulBin!], '-sidecar-for', 'web', '-admin-bind', `127.0.0.1:${admin}`)
    await crosses()
    t.match((await call(metrics, '/metrics')).text, /consul_destination_service="api"/)
    const troubleshoot = (...args: string[]) =>
      consulCli(cluster.ports.http, 'troubleshoot', ...args, '-envoy-admin-endpoint', `127.0.0.1:${admin}`)
    t.match(await troubleshoot('upstreams'), { code: 0, stdout: /^ *api$/m })
    const { stdout, stderr } = await troubleshoot('proxy', '-upstream-envoy-id', 'api')
    t.match(stdout + stderr, /Upstream resources are valid/)
  },
)
