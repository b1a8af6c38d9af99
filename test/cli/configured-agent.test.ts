// What an agent's file asks of its process: watches with their handlers, a log file, a pid file, and to be read again when it changes.
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until } from '../support/processes.ts'

const contentOf = (path: string) => (existsSync(path) ? readFileSync(path, 'utf8') : '')

t.test('an agent runs its watches, and others after its file has changed', async t => {
  const dir = t.testdir()
  const [http, dns, grpcTls] = (await freePorts(3)) as [number, number, number]
  const calls: { index: unknown; kind: unknown; body: unknown }[] = []
  const hook = createServer((request: IncomingMessage, response) => {
    void text(request).then(body => {
      calls.push({ index: request.headers['x-consul-index'], kind: request.headers['x-kind'], body: JSON.parse(body) })
      response.end()
    })
  })
  await new Promise<void>(resolve => hook.listen(0, '127.0.0.1', resolve))
  t.teardown(() => hook.close())
  const { port } = hook.address() as AddressInfo
  const file = join(dir, 'agent.hcl')
  const write = (watches: string) =>
    writeFileSync(
      file,
      `secure = false
data_dir = "${dir}/data"
bind_addr = "127.0.0.1"
ports { http = ${http} dns = ${dns} grpc_tls = ${grpcTls} }
log_file = "${dir}/logs/"
pid_file = "${dir}/pid"
auto_reload_config = true
watches = [${watches}]
`,
    )
  write(`
  { type = "key" key = "a" args = ["sh", "-c", "cat >> ${dir}/script; echo $CONSUL_INDEX >> ${dir}/index"] },
  { type = "keyprefix" prefix = "b/" handler_type = "http" http_handler_config { path = "http://127.0.0.1:${port}/x" header { x-kind = ["test"] } } }
`)
  const agent = start(process.execPath, [cliPath, 'agent', '-config-file', file])
  t.teardown(() => agent.stop())
  await until('the first call of the script', async () => contentOf(join(dir, 'script')) === 'null\n')
  t.equal(contentOf(join(dir, 'pid')), `${agent.child.pid}\n`)
  const second = start(process.execPath, [cliPath, 'agent', '-config-file', file])
  await new Promise(resolve => second.child.once('close', resolve))
  t.match(second.log(), /is in use by process/)
  t.equal(contentOf(join(dir, 'pid')), `${agent.child.pid}\n`, 'an agent that cannot start leaves the file of the one that runs')
  await call(http, '/v1/kv/a', { method: 'PUT', body: 'one' })
  await until('the change of the key', async () => contentOf(join(dir, 'script')).includes('"Value":"b25l"'))
  await until('both indexes', async () => /^\d+\n\d+\n$/.test(contentOf(join(dir, 'index'))))
  await call(http, '/v1/kv/b/x', { method: 'PUT', body: 'two' })
  await until('the request of the watch', async () => calls.some(each => JSON.stringify(each.body).includes('"Key":"b/x"')))
  t.match(calls.at(-1), { index: /^\d+$/, kind: 'test', body: [{ Value: 'dHdv' }] })

  write(`{ type = "services" handler = "cat > ${dir}/services" }`)
  await until('the watch of the changed file', async () => contentOf(join(dir, 'services')).includes('"consul"'))
  write('{ type = "services" }')
  await until('the refusal of the next file', async () =>
    contentOf(join(dir, 'logs/isthmus.log')).includes('watches[0]: name a program in args'),
  )
  t.match(await call(http, '/v1/status/leader'), { status: 200 })
  await agent.stop()
  t.notOk(existsSync(join(dir, 'pid')))
})

t.test('a watch that cannot run is refused before the agent starts, by validate as well', async t => {
  const dir = t.testdir({ 'a.hcl': 'watches = [{ type = "key" args = ["true"] }]' })
  for (const command of [['validate'], ['agent', '-dev', '-config-file']]) {
    const run = start(process.execPath, [cliPath, ...command, join(dir, 'a.hcl')])
    await new Promise(resolve => run.child.once('close', resolve))
    t.equal(run.child.exitCode, 1)
    t.match(run.log(), /watches\[0\]: Must specify a single key to watch/)
  }
})

t.test('limits of queries and sessions, and further addresses of the node, are those of the file', async t => {
  const dir = t.testdir()
  const [http, dns, grpcTls] = (await freePorts(3)) as [number, number, number]
  const hcl = `secure = false
data_dir = "${dir}/data"
bind_addr = "127.0.0.1"
ports { http = ${http} dns = ${dns} grpc_tls = ${grpcTls} }
session_ttl_min = "2s"
max_query_time = "1s"
tagged_addresses { rack = "127.0.0.9" }
advertise_addr_ipv6 = "::1"
`
  const agent = start(process.execPath, [cliPath, 'agent', '-hcl', hcl])
  t.teardown(() => agent.stop())
  await until('the agent', async () => (await call(http, '/v1/status/leader')).status === 200)
  t.match(await call(http, '/v1/session/create', { method: 'PUT', body: { TTL: '3s' } }), { status: 200 })
  const refused = await call(http, '/v1/session/create', { method: 'PUT', body: { TTL: '1s' } })
  t.match(refused, { status: 500, text: /must be between \[2s=24h0m0s\]/ })
  const nodes = await call(http, '/v1/catalog/nodes')
  t.match(nodes.json, [{ TaggedAddresses: { lan: '127.0.0.1', lan_ipv6: '::1', rack: '127.0.0.9' } }])
  await t.resolves(
    call(http, `/v1/catalog/nodes?wait=10m&index=${String(nodes.headers['x-consul-index'])}`),
    'a query that asks for ten minutes is answered sooner',
  )
})

t.test('an agent whose log cannot be written serves on', { skip: process.platform !== 'linux' }, async t => {
  const dir = t.testdir()
  const [http, dns, grpcTls] = (await freePorts(3)) as [number, number, number]
  const ports = `ports { http = ${http} dns = ${dns} grpc_tls = ${grpcTls} }`
  const command = `exec "$0" "$1" agent -data-dir ${dir}/data -bind 127.0.0.1 -log-level debug -hcl secure=false -hcl '${ports}' >/dev/full 2>&1`
  const agent = start('sh', ['-c', command, process.execPath, cliPath])
  t.teardown(() => agent.stop())
  await until('the agent', async () => (await call(http, '/v1/status/leader')).status === 200)
  for (let i = 0; i < 5; i += 1) t.match(await call(http, `/v1/kv/${i}`, { method: 'PUT', body: 'x' }), { status: 200 })
  await agent.stop()
  t.equal(agent.child.signalCode, null)
})
