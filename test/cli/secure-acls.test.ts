/** `secure = true` never serves a cluster whose ACLs are off, and registers what the agent's own files define. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { loadConfig } from '../../src/agent/config/load.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { isthmus } from './harness.ts'

const common = { bind_addr: '127.0.0.1', ports: { http: -1, https: 0, dns: -1, grpc: -1, grpc_tls: 0 } }

function scene(t: Test) {
  const home = t.testdir({ data: {} })
  const start = async (flags: object, files: string[] = []) => {
    const agent = await startAgent(
      { flags: { ...common, data_dir: join(home, 'data'), ...flags }, files, env: { HOME: home } },
      { logger: silentLogger() },
    )
    t.teardown(() => agent.close())
    const url = agent.httpUrl || agent.httpsUrl!
    const run = (...args: string[]) => isthmus([...args, `-http-addr=${url}`], { env: { HOME: home } })
    return { agent, run }
  }
  return { home, start }
}

void t.test('a cluster whose ACLs are off or only report is not served as secure', async t => {
  const { start } = scene(t)
  const plain = { secure: false, ports: { ...common.ports, http: 0 } }
  const first = await start(plain)
  t.match(await first.run('kv', 'put', 'a', 'b'), { code: 0 })
  const next = async () => /none yet; make it with: (.*)/.exec((await first.run('acl', 'mode')).stdout)?.[1]
  t.equal(await next(), 'isthmus acl mode report, then isthmus acl bootstrap')
  t.match(await first.run('acl', 'mode', 'report'), { code: 0 })
  t.equal(await next(), 'isthmus acl bootstrap')
  await first.agent.close()
  await t.rejects(start({ secure: true }), {
    message:
      'secure mode enforces ACLs, and the ACL mode of this cluster is report; start the agent with secure = false, run "isthmus acl bootstrap", "isthmus acl mode enforce", and start it as before',
  })

  const second = await start(plain)
  const token = /SecretID: +(\S+)/.exec((await second.run('acl', 'bootstrap')).stdout)![1]!
  t.match(await second.run('acl', 'mode', 'off', `-token=${token}`), { code: 0 })
  await second.agent.close()
  await t.rejects(start({ secure: true }), {
    message: /cluster is off; start the agent with secure = false, run "isthmus acl mode enforce", and/,
  })

  const third = await start({ secure: true, acl: { enabled: false } })
  t.match(await third.run('acl', 'mode', 'enforce', `-token=${token}`), { code: 0 }, 'another setting wins over secure')
  await third.agent.close()

  const secure = await start({ secure: true })
  t.match(await secure.run('kv', 'get', 'a'), { code: 0, stdout: 'b\n' })
  t.match(await secure.run('acl', 'mode', 'off'), { code: 1, stderr: /secure mode, which enforces ACLs; set secure = false/ })
})

void t.test('the services of its own files are registered, also after a reload', async t => {
  const { home, start } = scene(t)
  const file = join(home, 'services.json')
  const define = (...names: string[]) =>
    writeFileSync(file, JSON.stringify({ services: names.map(name => ({ name, port: 1, connect: { sidecar_service: {} } })) }))
  define('web')
  const { agent, run } = await start({ secure: true }, [file])
  const services = async () => (await run('catalog', 'services')).stdout.trim().split('\n')
  t.same(await services(), ['consul', 'web', 'web-sidecar-proxy'])
  define('web', 'api')
  await agent.reload()
  t.same(await services(), ['api', 'api-sidecar-proxy', 'consul', 'web', 'web-sidecar-proxy'])
})

void t.test('with acl.enabled alone they need a token', async t => {
  const { home, start } = scene(t)
  const file = join(home, 'web.json')
  writeFileSync(file, JSON.stringify({ service: { name: 'web', port: 1 } }))
  const initial = '11111111-2222-3333-4444-555555555555'
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: initial } }
  const { run } = await start({ acl, ports: { ...common.ports, http: 0 } }, [file])
  t.equal((await run('catalog', 'services', `-token=${initial}`)).stdout, 'consul\n')
})

void t.test('an address beyond loopback is judged by the mode that the cluster keeps', async t => {
  const { home, start } = scene(t)
  // An address of documentation (RFC 5737), which no agent here listens on.
  const open = { ...common, secure: false, data_dir: join(home, 'data'), client_addr: '192.0.2.1' }
  t.throws(() => loadConfig({ flags: open, env: {} }), /without ACLs anyone who reaches it/)
  const first = await start({ secure: false, ports: { ...common.ports, http: 0 } })
  await first.agent.close()
  await t.rejects(start(open), { message: /^client_addr 192\.0\.2\.1 is not a loopback address, and the ACL mode of this cluster is off:/ })
  const second = await start({ ports: { ...common.ports, http: 0 } })
  t.match(await second.run('acl', 'mode', 'enforce'), {
    code: 1,
    stderr: /no management token.*; run "isthmus acl mode report", "isthmus acl bootstrap", "isthmus acl mode enforce"/,
  })
  t.match(await second.run('acl', 'mode', 'report'), { code: 0 })
  const token = /SecretID: +(\S+)/.exec((await second.run('acl', 'bootstrap')).stdout)![1]!
  t.match(await second.run('acl', 'mode', 'enforce', `-token=${token}`), { code: 0 })
  await second.agent.close()
  await t.rejects(start({ ...open, acl: { default_policy: 'allow' } }), {
    message: /the ACLs of this cluster allow by default: .* default_policy = "deny"/,
  })
})
