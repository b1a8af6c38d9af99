/** `secure = true`: HTTPS and ACLs for everybody, and a command line that finds the way in for the agent's own user alone. */
import { cpSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:https'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { isthmus } from './harness.ts'

async function scene(t: Test, { dev = true } = {}) {
  const home = temporaryDirectory('home')
  const [https, grpc_tls] = await freePorts(2)
  const data = dev ? {} : { data_dir: join(home, 'data') }
  const flags = { secure: true, bind_addr: '127.0.0.1', ports: { https, dns: -1, grpc: -1, grpc_tls }, ...data }
  const restart = async () => {
    const agent = await startAgent({ dev, flags, env: { HOME: home } }, { logger: silentLogger() })
    t.teardown(() => agent.close())
    return agent
  }
  const agent = await restart()
  const env = { HOME: home, ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${https}` }
  const own = (args: string[], more: Record<string, string> = {}) => isthmus(args, { env: { ...env, ...more } })
  return { home, env, agent, restart, own, port: String(https) }
}

t.test('the own user needs the address alone, and nobody else without a token', async t => {
  const { home, agent, own, port } = await scene(t)
  t.equal(agent.httpUrl, '', 'there is no plain HTTP')
  t.match(await own(['members']), { code: 0, stdout: /alive/ })
  t.match(await own(['kv', 'put', 'a', 'b']), { code: 0 })
  t.match(await own(['kv', 'get', 'a', `-http-addr=127.0.0.1:${port}`]), { code: 0, stdout: 'b\n' }, 'the address alone will do')
  t.match(await own(['check', '--strict']), { code: 0 }, 'an agent without DNS needs no token for it')
  const caFile = join(home, '.isthmus', port, 'ca.pem')
  const other = await isthmus(['kv', 'get', 'a', `-http-addr=https://127.0.0.1:${port}`, `-ca-file=${caFile}`])
  t.match(other, { code: 1, stderr: /Permission denied: anonymous token lacks permission 'key:read' on "a"/ })
  t.match(
    await own(['kv', 'get', 'a'], { CONSUL_HTTP_TOKEN: 'another' }),
    { code: 1, stderr: /ACL not found/ },
    'a token that is given counts',
  )
  const modes = [home, 'ca.pem', 'token', 'agent.json'].map(
    (name, i) => statSync(join(home, '.isthmus', i === 0 ? '' : port, i === 0 ? '' : name)).mode & 0o777,
  )
  t.same(modes, [0o700, 0o600, 0o600, 0o600])
  await agent.close()
  t.same(readdirSync(join(home, '.isthmus')), [], 'an agent that stops takes its token with it')
})

t.test('a sidecar of the own user finds its way', async t => {
  const { home, env, own } = await scene(t)
  const [port] = await freePorts(1)
  const service = { service: { name: 'web', port: 1, connect: { sidecar_service: { port } } } }
  writeFileSync(join(home, 'web.json'), JSON.stringify(service))
  t.match(await own(['services', 'register', join(home, 'web.json')]), { code: 0 })
  const sidecar = start(process.execPath, [cliPath, 'sidecar', '--for', 'web'], env)
  t.teardown(() => sidecar.stop())
  await until('the sidecar serves', async () => sidecar.log().includes('sidecar web-sidecar-proxy is running'))
  t.match((await own(['catalog', 'services'])).stdout, /web-sidecar-proxy/)
})

t.test('the token outlives a restart, and is that beside the data', async t => {
  const { home, agent, restart, own } = await scene(t, { dev: false })
  t.equal(statSync(join(home, 'data', 'management-token')).mode & 0o777, 0o600)
  t.match(await own(['kv', 'put', 'a', 'b']), { code: 0 })
  await agent.close()
  await restart()
  t.match(await own(['kv', 'get', 'a']), { code: 0, stdout: 'b\n' })
})

t.test('a deleted token stays deleted after a restart, which makes another', async t => {
  const { home, agent, restart, own } = await scene(t, { dev: false })
  const leaked = readFileSync(join(home, 'data', 'management-token'), 'utf8').trim()
  const token = async (...args: string[]) => JSON.parse((await own(['acl', 'token', ...args, '-format=json'])).stdout)
  const { AccessorID } = await token('read', '-self')
  const { SecretID } = await token('create', '-policy-name=global-management')
  t.match(await own(['acl', 'token', 'delete', `-accessor-id=${AccessorID}`, `-token=${SecretID}`]), { code: 0 })
  await agent.close()
  await restart()
  t.match(await own(['kv', 'put', 'a', 'b', `-token=${leaked}`]), { code: 1, stderr: /ACL not found/ })
  t.match(await own(['kv', 'put', 'a', 'b']), { code: 0 })
})

t.test('the token is shown to the agent that wrote it, and to no other server at its address', async t => {
  const { home, agent, own, port } = await scene(t, { dev: false })
  const [folder, copy] = [join(home, '.isthmus', port), join(home, 'copy')]
  cpSync(folder, copy, { recursive: true })
  await agent.close()
  // As after a crash.
  cpSync(copy, folder, { recursive: true })
  const mint = new Mint()
  const ca = await mint.root('other')
  const { certPem: cert, keyPem: key } = await mint.leaf(ca, { san: 'IP:127.0.0.1' })
  const heard: unknown[] = []
  const server = createServer({ cert, key }, (incoming, outgoing) => {
    heard.push(incoming.headers['x-consul-token'])
    outgoing.end('[]')
  })
  await new Promise<void>(resolve => server.listen(Number(port), '127.0.0.1', resolve))
  t.teardown(() => server.close())
  const address = `-http-addr=https://127.0.0.1:${port}`
  t.match(await own(['peering', 'list', address]), { code: 1, stderr: /signed by another CA than that in/ })
  t.same(heard, [])
  await own(['peering', 'list', address], { CONSUL_HTTP_SSL_VERIFY: 'false' })
  await own(['peering', 'list', address, `-ca-file=${ca.certPath}`])
  t.same(heard, [undefined, undefined])
})
