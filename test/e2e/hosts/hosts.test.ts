// Agents on several hosts, as processes with addresses of their own: a host joins with one command, its services are in the catalog of the server, and
// its clients use the cluster as if they were on the server's host.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { routes } from '../../../src/agent/apis/http/routes.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, start, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.test('a host joins with a token, and its services are those of the cluster', async t => {
  const dir = temporaryDirectory('hosts')
  const [http, dns, grpc, node, http2, dns2] = (await freePorts(6)) as [number, number, number, number, number, number]
  const agent = (name: string, address: string, ports: string, more: string[]) => {
    const config = `node_name = "${name}" bind_addr = "${address}" data_dir = "${join(dir, name)}" ports { ${ports} }`
    const running = start(process.execPath, [cliPath, 'agent', '-hcl', config, ...more])
    t.teardown(() => running.stop())
    return running
  }
  agent('server', '127.0.0.1', `http = ${http} dns = ${dns} grpc_tls = ${grpc} server = ${node}`, ['-hcl', 'secure = false'])
  await until('the server is up', async () => (await call(http, '/v1/status/leader')).status === 200)
  const made = start(process.execPath, [cliPath, 'join-token', 'create', '--http-addr', `127.0.0.1:${http}`])
  const token = join(dir, 'token')
  await until('there is a join token', async () => /^[\w+/=-]{100,}$/m.test(made.log()))
  writeFileSync(token, /^[\w+/=-]{100,}$/m.exec(made.log())![0])

  const client = agent('app-1', '127.0.0.2', `http = ${http2} dns = ${dns2}`, ['--join', `@${token}`])
  await until('the client is up', async () => (await call(http2, '/v1/agent/self')).status === 200)
  const web = { Name: 'web', Port: 8080, Check: { TTL: '60s', Status: 'passing' } }
  t.equal((await call(http2, '/v1/agent/service/register', { method: 'PUT', body: web })).status, 200)
  for (const port of [http, http2]) {
    const found = (await call(port, '/v1/health/service/web?passing')).json as { Node: { Node: string; Address: string } }[]
    t.match(found, [{ Node: { Node: 'app-1', Address: '127.0.0.2' } }])
  }

  await t.test('what depends on the host is that of the client', async t => {
    const db = { Name: 'db', ID: 'db-1', Port: 1 }
    for (const port of [http, http2]) await call(port, '/v1/agent/service/register', { method: 'PUT', body: db })
    for (const [port, name] of [
      [http, 'server'],
      [http2, 'app-1'],
    ] as const) {
      const near = (await call(port, '/v1/health/service/db?near=_agent')).json as { Node: { Node: string } }[]
      t.equal(near[0]!.Node.Node, name)
      const { ID: id } = (await call(port, '/v1/session/create', { method: 'PUT', body: {} })).json as { ID: string }
      t.match((await call(http, `/v1/session/info/${id}`)).json, [{ Node: name }])
      await call(port, `/v1/event/fire/deploy?node=^${name}$`, { method: 'PUT' })
    }
    const events = async (port: number) =>
      ((await call(port, '/v1/event/list')).json as { NodeFilter: string }[]).map(each => each.NodeFilter)
    t.same(await events(http), ['^server$'], 'the server has only its own event')
    t.same(await events(http2), ['^app-1$'], 'the client has only its own event')
  })

  await t.test('it answers every route of its own, and relays the others', async t => {
    const failed: string[] = []
    for (const { method, path, agentLocal, relayed } of routes) {
      // Streams without end.
      const isEndless = path === '/v1/agent/monitor' || path === '/v1/agent/metrics/stream'
      if (method !== 'GET' || isEndless || path.startsWith('/debug/')) continue
      const target = path.replace('*', 'web').replace(/:\w+/g, 'web')
      const answer = await call(http2, `${target}?wait=1ms`)
      if (answer.status === 500 && /internal error|No known Consul servers/.test(answer.text))
        failed.push(`${agentLocal && !relayed ? 'own' : 'relayed'} ${path}`)
    }
    t.same(failed, [], client.log())
  })
})
