// The tokens of a cluster on another host, with the real programs: what a token may do there, its end, the report of the server, and a server that is gone.
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { request } from 'node:http'
import { join } from 'node:path'
import t from 'tap'
import type { Result } from '../../../src/cli/commands/diagnostics/check/result.ts'
import { dig } from '../../agent/mesh/dns/client.ts'
import { isthmus } from '../../cli/harness.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, start, until, within } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { capabilityHeaders, ownCapabilities } from '../../../src/wire/snapshots/proxy-capabilities.ts'

const root = '0d6ff7e3-1c4b-4a0e-9d0a-5a9b6f1f3c21'

t.test('a host judges its own requests by the tokens of the cluster', async t => {
  const dir = temporaryDirectory('hosts-acl')
  const [http, dns, grpc, node, http2, dns2] = (await freePorts(6)) as [number, number, number, number, number, number]
  const agent = (name: string, ports: string, more: string, flags: string[] = []) => {
    const config = `node_name = "${name}" bind_addr = "127.0.0.1" data_dir = "${join(dir, name)}" ports { ${ports} } ${more}`
    const running = start(process.execPath, [cliPath, 'agent', '-hcl', config, ...flags])
    t.teardown(() => running.stop())
    return running
  }
  const startServer = () =>
    agent(
      'server',
      `http = ${http} dns = ${dns} grpc_tls = ${grpc} server = ${node}`,
      `acl { enabled = true default_policy = "deny" tokens { initial_management = "${root}" } }`,
    )
  const send = (port: number, path: string, secret = '', method = 'GET', body?: unknown) =>
    call(port, path, { method, body, headers: secret === '' ? {} : { 'X-Consul-Token': secret } })
  const isUp = (port: number) => until(`${port} answers`, async () => (await send(port, '/v1/agent/self', root)).status === 200)

  const server = startServer()
  await isUp(http)
  const made = start(process.execPath, [cliPath, 'join-token', 'create', '--http-addr', `127.0.0.1:${http}`, '--token', root])
  const token = await until('there is a join token', async () => /^[\w+/=-]{100,}$/m.exec(made.log())?.[0])
  const host = agent('web-1', `http = ${http2} dns = ${dns2}`, '', ['--join', token])
  await isUp(http2)
  const warns = async () => [server, host].every(each => /^Warning: This agent's DNS has no token.*builtin\/dns/m.test(each.log()))
  await t.resolves(until('both agents warn', warns), 'the first lines say that DNS finds nothing, and name the remedy')

  const create = async (rules: string) => {
    const name = `p${Math.random().toString(36).slice(2)}`
    await send(http, '/v1/acl/policy', root, 'PUT', { Name: name, Rules: rules })
    return (await send(http, '/v1/acl/token', root, 'PUT', { Policies: [{ Name: name }] })).json as { AccessorID: string; SecretID: string }
  }
  const rules = 'service "web" { policy = "write" } agent_prefix "" { policy = "read" }'
  const [web, other] = [await create(rules), await create(rules)]
  const register = async (name: string, secret: string) =>
    (await send(http2, '/v1/agent/service/register', secret, 'PUT', { Name: name })).status
  t.same(await register('web', web.SecretID), 200, 'the token may register its own service')
  t.same(await register('api', web.SecretID), 403, 'it may not register another service')
  t.same(await register('web', ''), 403, 'a request without a token is denied')
  const found = await send(http, '/v1/catalog/service/web', root)
  t.match(found.json, [{ Node: 'web-1' }])
  const denials = await until('the report of the server has it', async () => {
    const { Tokens } = (await send(http, '/v1/acl/report', root)).json as { Tokens: { AccessorID: string; Denials: object[] }[] }
    return Tokens.find(each => each.AccessorID === web.AccessorID)?.Denials
  })
  t.match(denials, [{ From: '127.0.0.1 on web-1', Name: 'api' }])

  t.equal((await send(http2, '/v1/kv/a', 'guess')).status, 403)
  const report = (await send(http, '/v1/acl/report', root)).json as { Tokens: { AccessorID: string; Denials: object[] }[] }
  t.match(report.Tokens.find(each => each.AccessorID === '')?.Denials, [{ From: 'node web-1', Request: 'GET /v1/kv/*' }])

  for (const [name, api, port] of [
    ['server', http, dns],
    ['host', http2, dns2],
  ] as const) {
    await t.test(`check warns while the DNS of the ${name} lacks a token, or has a deleted one`, async t => {
      const run = (line: string, stdin = '') => isthmus(line.split(' '), { env: { ISTHMUS_HTTP_TOKEN: root }, stdin })
      const finding = async () => {
        const results = JSON.parse((await run(`check --format json --http-addr 127.0.0.1:${api}`)).stdout) as Result[]
        return results.find(each => each.Text.includes('DNS'))
      }
      const missing = await finding()
      t.match(missing, { State: 'warning', Text: 'has no token' })
      const [, creating = ''] = /isthmus (acl token create .*)$/.exec(missing!.Next as string)!
      const setting = `acl set-agent-token dns - --http-addr 127.0.0.1:${api}`
      const created = (await run(creating)).stdout
      await run(setting, created)
      t.equal((await dig(port, 'web.service.consul', 'A')).rcode, 'NOERROR')
      t.match(await run(setting), { code: 1, stderr: /no token/ }, 'a failed first command does not remove the token')
      t.equal(await finding(), undefined)
      await send(http, `/v1/acl/token/${/^AccessorID: +(\S+)/m.exec(created)![1]}`, root, 'DELETE')
      t.match(await until('the deleted token is reported', finding), { Text: 'refuses the token' })
    })
  }

  // A stream that is open when its token is deleted.
  const closed = new Promise<void>(resolve => {
    request({ port: http2, host: '127.0.0.1', path: '/v1/agent/monitor', headers: { 'X-Consul-Token': other.SecretID } }, answer => {
      answer.on('error', () => {})
      answer.on('close', resolve)
      answer.resume()
    }).end()
  })
  await until('the stream is open', async () => (await send(http2, '/v1/agent/host', root)).status === 200)
  await send(http, `/v1/acl/token/${other.AccessorID}`, root, 'DELETE')
  await within('the stream ends with its token', closed)
  t.equal((await send(http2, '/v1/agent/metrics', other.SecretID)).status, 403)

  // The token of a registration is deleted, and the sidecar gets a new one.
  const ofPay = 'service_prefix "pay" { policy = "write" }'
  const [first, second] = [await create(ofPay), await create(ofPay)]
  await send(http2, '/v1/agent/service/register', first.SecretID, 'PUT', { Name: 'pay', Port: 9, Connect: { SidecarService: {} } })
  await send(http, `/v1/acl/token/${first.AccessorID}`, root, 'DELETE')
  await until('the host knows that it is gone', async () => (await send(http2, '/v1/agent/services', first.SecretID)).status === 403)
  await send(http, '/v1/catalog/deregister', root, 'PUT', { Node: 'web-1', ServiceID: 'pay' })
  const path = '/v1/internal/isthmus/snapshot/pay-sidecar-proxy'
  const stream = await fetch(`http://127.0.0.1:${http2}${path}`, {
    headers: { 'X-Consul-Token': second.SecretID, ...capabilityHeaders(ownCapabilities) },
  })
  await until('the service is back', async () => ((await send(http, '/v1/catalog/service/pay', root)).json as unknown[]).length === 1)
  await stream.body!.cancel()

  // As after a restore: the catalog lacks a gateway that runs, and its policy no longer allows it.
  const ofGate = await create('service "gate" { policy = "write" } mesh = "write"')
  await send(http2, '/v1/agent/service/register', ofGate.SecretID, 'PUT', { Name: 'gate', Kind: 'mesh-gateway', Port: 9 })
  await send(http, `/v1/acl/token/${ofGate.AccessorID}`, root, 'PUT', { Policies: [] })
  await send(http, '/v1/catalog/deregister', root, 'PUT', { Node: 'web-1', ServiceID: 'gate' })
  await send(http2, '/v1/agent/service/register', root, 'PUT', { Name: 'causes-a-report' })
  const refusal = 'The gateway gate on web-1 runs, but its token is refused'
  await until('top names it', async () => (await send(http, '/v1/isthmus/traffic', root)).text.includes(refusal))

  await server.stop('SIGKILL')
  const read = async (secret: string) => (await send(http2, '/v1/agent/metrics', secret)).status
  await until('the host knows that its server is gone', async () => (await read('guess')) === 503)
  t.same(await read(web.SecretID), 200, "the service's token still works without a server")
  t.same(await read(root), 200, 'the management token still works')
  t.same(await read(''), 403, 'a request without a token is still denied')
  startServer()
  await isUp(http)
  await until('the host has a server again', async () => (await read('guess')) === 403)
  t.equal(await read(web.SecretID), 200)

  await host.stop()
  t.notMatch(host.log(), web.SecretID)
  for (const name of readdirSync(join(dir, 'web-1'), { recursive: true, encoding: 'utf8' })) {
    const file = join(dir, 'web-1', name)
    if (statSync(file).isFile()) t.notOk(readFileSync(file).includes(web.SecretID), name)
  }
})
