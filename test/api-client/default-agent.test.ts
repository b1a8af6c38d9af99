/** Which agent a command without an address asks. The usual ports are replaced by free ones. */
import { cpSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { AgentClient } from '../../src/api-client/client.ts'
import type { HttpFlags } from '../../src/api-client/settings.ts'
import type { CliContext } from '../../src/cli/context.ts'
import { awaitOwnAgent, withOtherAgents, withDefaultAgent } from '../../src/api-client/default-agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { UserError } from '../../src/lib/user-error.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { eventually } from '../support/until.ts'
import { isthmus } from '../cli/harness.ts'

async function scene(t: Test) {
  const home = temporaryDirectory('home')
  const [http = 0, https = 0, other = 0] = await freePorts(3)
  const ports = { http, https }
  const context = (env: Record<string, string> = {}) => ({ env: { HOME: home, ...env } }) as unknown as CliContext
  const secure = async (port: number, more = {}, http = -1) => {
    const [grpc_tls] = await freePorts(1)
    const flags = {
      secure: true,
      ...more,
      bind_addr: '127.0.0.1',
      data_dir: join(home, `data-${port}`),
      ports: { http, https: port, dns: -1, grpc: -1, grpc_tls },
    }
    const agent = await startAgent({ flags, env: { HOME: home } }, { logger: silentLogger() })
    t.teardown(() => agent.close())
    return agent
  }
  const listen = async (port: number) => {
    const server = createServer(socket => socket.destroy())
    await new Promise<void>(resolve => server.listen(port, '127.0.0.1', resolve))
    t.teardown(() => server.close())
    return server
  }
  const asked = async (flags: HttpFlags = {}, env: Record<string, string> = {}) =>
    new AgentClient(await withDefaultAgent(flags, context(env), ports), context(env)).endpoint
  return { home, ports, other, context, secure, listen, asked }
}

const plain = { url: 'http://127.0.0.1:8500', token: undefined }

t.test('a command without an address asks port 8501 only where nothing listens on 8500', async t => {
  const { home, ports, secure, listen, asked } = await scene(t)
  const agent = await secure(ports.https)
  const folder = join(home, '.isthmus', String(ports.https))
  const found = { url: `https://127.0.0.1:${ports.https}`, tokenFile: join(folder, 'token'), tls: { caFile: join(folder, 'ca.pem') } }
  t.match(await asked(), found)
  await listen(ports.http)
  t.same(await asked(), plain, 'neither the token nor the CA of the other agent')
  t.same(await asked({}, { CONSUL_HTTP_TOKEN: 'for-8500' }), { ...plain, token: 'for-8500' })
  await agent.close()
  t.same(readdirSync(join(home, '.isthmus')), [], 'an agent that stops removes what it left')
})

t.test('a secure agent that also listens on 8500 is asked over HTTPS, with its token', async t => {
  const { home, ports, secure, asked } = await scene(t)
  await secure(ports.https, {}, ports.http)
  t.match(await asked(), { url: `https://127.0.0.1:${ports.https}`, tokenFile: join(home, '.isthmus', String(ports.https), 'token') })
})

t.test('agents on other ports are listed, never asked', async t => {
  const { ports, other, context, secure, asked } = await scene(t)
  await secure(other)
  t.same(await asked(), plain)
  const refused = new UserError('refused', 1, { cause: Object.assign(new Error('connect'), { code: 'ECONNREFUSED' }) })
  t.match(await withOtherAgents(refused, {}, context(), ports), {
    message: `refused\nRunning agents of this user, with the flag to add:\n  --http-addr https://127.0.0.1:${other}`,
  })
  t.equal(await withOtherAgents(refused, { httpAddr: '127.0.0.1:1' }, context(), ports), refused)
})

t.test('an agent of another user on port 8501 is mentioned', async t => {
  const { ports, context, listen } = await scene(t)
  const refused = new UserError('refused', 1, { cause: Object.assign(new Error('connect'), { code: 'ECONNREFUSED' }) })
  t.equal(await withOtherAgents(refused, {}, context(), ports), refused, 'nothing listens there')
  await listen(ports.https)
  t.match(await withOtherAgents(refused, {}, context(), ports), {
    message: new RegExp(
      `--http-addr https://127.0.0.1:${ports.https} --ca-file CA_FILE --token-file TOKEN_FILE\nCA_FILE is a copy of ca.pem .* "isthmus acl token create".$`,
    ),
  })
})

t.test('the address and the CA of the user win, and the token is still found', async t => {
  const { home, ports, secure, asked } = await scene(t)
  await secure(ports.https)
  const folder = join(home, '.isthmus', String(ports.https))
  const copy = join(home, 'copy.pem')
  cpSync(join(folder, 'ca.pem'), copy)
  const address = `https://localhost:${ports.https}`
  const tokenFile = join(folder, 'token')
  t.match(await asked({}, { CONSUL_HTTP_ADDR: address }), { url: address, tokenFile, tls: { caFile: join(folder, 'ca.pem') } })
  t.match(await asked({}, { CONSUL_HTTP_ADDR: address, CONSUL_CACERT: copy }), { url: address, tokenFile, tls: { caFile: copy } })
  const directory = mkdtempSync(join(home, 'authorities-'))
  cpSync(copy, join(directory, 'one.pem'))
  t.match(await asked({ httpAddr: address, caPath: directory }), { tokenFile, tls: { caFile: undefined, caPath: directory } })
  t.match(await isthmus(['members'], { env: { HOME: home, CONSUL_HTTP_ADDR: address, CONSUL_CACERT: copy } }), { code: 0 })
})

t.test('an agent with a certificate of a CA that it does not know gets the token when the user names that CA', async t => {
  const { home, ports, secure } = await scene(t)
  const mint = new Mint()
  const ca = await mint.root('company')
  const other = await mint.root('other')
  const leaf = await mint.leaf(ca, { san: 'DNS:localhost' })
  await secure(ports.https, { tls: { https: { cert_file: leaf.certPath, key_file: leaf.keyPath } } })
  const env = { HOME: home, CONSUL_HTTP_ADDR: `https://localhost:${ports.https}` }
  t.match(await isthmus(['kv', 'put', 'a', 'b'], { env: { ...env, CONSUL_CACERT: ca.certPath } }), { code: 0 })
  t.match(await isthmus(['kv', 'put', 'a', 'b'], { env }), { code: 1, stderr: /signed by a CA that this machine does not trust/ })
  const both = join(home, 'both.pem')
  writeFileSync(both, readFileSync(ca.certPath, 'utf8') + readFileSync(other.certPath, 'utf8'))
  const directory = mkdtempSync(join(home, 'authorities-'))
  cpSync(both, join(directory, 'both.pem'))
  for (const flag of [`-ca-file=${both}`, `-ca-path=${directory}`]) {
    const refused = await isthmus(['kv', 'put', 'a', 'b', flag], { env })
    t.match(refused, { code: 1, stderr: /anonymous token lacks permission/ }, 'another server could have a certificate of the other CA')
  }
})

t.test('what a crashed agent left is ignored, also when its process id is in use again', async t => {
  const { home, ports, secure, asked } = await scene(t)
  const agent = await secure(ports.https)
  const folder = join(home, '.isthmus', String(ports.https))
  cpSync(folder, join(home, 'kept'), { recursive: true })
  await agent.close()
  cpSync(join(home, 'kept'), folder, { recursive: true })
  t.match(await asked(), { url: `https://127.0.0.1:${ports.https}` }, 'this process is still the one described')
  const path = join(folder, 'agent.json')
  const left = JSON.parse(readFileSync(path, 'utf8')) as Record<string, unknown>
  writeFileSync(path, JSON.stringify({ ...left, start: '1' }))
  t.same(await asked(), plain)
  const address = `https://localhost:${ports.https}`
  t.match(await asked({ httpAddr: address }), { url: address, token: undefined, tls: { caFile: undefined } })
})

t.test('other users reach the agent with the files in its data directory', async t => {
  const { home, ports, secure } = await scene(t)
  writeFileSync(join(home, '.isthmus'), 'no directory')
  const agent = await secure(ports.https)
  const data = join(home, `data-${ports.https}`)
  const flags = ['--http-addr', `https://127.0.0.1:${ports.https}`, '--ca-file', join(data, 'ca.pem')]
  t.match(await isthmus(['members', ...flags, '--token-file', join(data, 'management-token')]), { code: 0, stdout: /alive/ })
  t.match(agent.address, { url: `https://127.0.0.1:${ports.https}`, tls: { caFile: join(data, 'ca.pem') } })
})

t.test('an agent that is no longer secure says where its management token is', async t => {
  const { home, ports, secure } = await scene(t)
  const before = await secure(ports.https)
  await before.close()
  const data_dir = join(home, `data-${ports.https}`)
  const flags = { secure: false, bind_addr: '127.0.0.1', data_dir, ports: { http: ports.http, dns: -1, grpc: -1, grpc_tls: -1 } }
  const agent = await startAgent({ flags, env: { HOME: home } }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const env = { HOME: home, ISTHMUS_HTTP_ADDR: agent.httpUrl }
  const file = join(data_dir, 'management-token')
  const refused = await isthmus(['kv', 'put', 'a', 'b'], { env })
  t.match(refused, { code: 1, stderr: `This agent keeps a management token in ${file}.` })
  const { status, body } = await throughProxy(agent.httpUrl)
  t.same([status, body.includes('Permission denied'), body.includes(file)], [403, true, false], 'a client behind a proxy may be elsewhere')
  t.match(await isthmus(['acl', 'mode', 'off', '--token-file', file], { env }), { code: 0 })
  t.match(await isthmus(['kv', 'put', 'a', 'b'], { env }), { code: 0 })
})

async function throughProxy(url: string): Promise<{ status: number; body: string }> {
  const answer = await fetch(`${url}/v1/kv/a`, { headers: { 'x-forwarded-for': '192.0.2.1' } })
  return { status: answer.status, body: await answer.text() }
}

t.test('a proxy that starts before its secure agent finds it later', async t => {
  const { home, ports, other, context, secure, listen } = await scene(t)
  // Nothing else keeps this process alive while it waits.
  const awake = setInterval(() => {}, 1000)
  t.teardown(() => clearInterval(awake))
  const client = new AgentClient({ httpAddr: `https://127.0.0.1:${ports.https}` }, context())
  const { endpoint } = client
  await t.rejects(client.call('GET', '/v1/agent/self'))
  const unnamed = awaitOwnAgent({}, context(), () => false, ports)
  const beside = awaitOwnAgent({}, context(), () => false, { ...ports, http: other })
  await listen(other)
  await secure(ports.https)
  t.same(await unnamed, { httpAddr: `https://127.0.0.1:${ports.https}` })
  t.equal(await beside, undefined, 'an agent at the usual port is the one to ask')
  await eventually(() => endpoint.tokenFile !== undefined)
  t.match(endpoint, { tls: { caFile: join(home, '.isthmus', String(ports.https), 'ca.pem') } })
  t.match(await client.call('GET', '/v1/agent/self'), { status: 200 })
})

t.test('a proxy finds a secure agent that comes up between its start and its first request', async t => {
  const { ports, context, secure } = await scene(t)
  const client = new AgentClient({ httpAddr: `https://127.0.0.1:${ports.https}` }, context())
  await secure(ports.https)
  const { endpoint } = client
  await eventually(() => endpoint.tls?.caFile !== undefined)
  t.match(await client.call('GET', '/v1/agent/self'), { status: 200 })
})

t.test('an app on the default port gets no commands', async t => {
  const { ports, context, secure } = await scene(t)
  await secure(ports.https)
  let status = 404
  const app = createHttpServer((_, response) => response.writeHead(status).end()).listen(ports.http, '127.0.0.1')
  t.teardown(() => app.close())
  t.strictSame(await withDefaultAgent({}, context(), ports), { httpAddr: `https://127.0.0.1:${ports.https}` })
  status = 500
  t.strictSame(await withDefaultAgent({}, context(), ports), {}, 'a failing agent keeps them')
})
