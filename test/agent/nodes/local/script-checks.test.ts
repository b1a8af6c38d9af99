// Checks that run a program and are registered over the API: who may bring them, and that no stored record runs one on another agent.
import { cpSync, existsSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { agentWithHttp, type HttpTestAgent } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { eventually, until } from '../../../support/until.ts'

const root = '11111111-2222-3333-4444-555555555555'
const ofWeb = '21111111-2222-3333-4444-555555555555'
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }

/** `ran` tells whether the program has run since the last call. */
function program(home: string) {
  const mark = join(home, 'ran')
  const ran = () => {
    const is = existsSync(mark)
    rmSync(mark, { force: true })
    return is
  }
  return { check: { Args: ['/bin/sh', '-c', `touch ${mark}; echo well`], Interval: '1s' }, ran }
}

async function scene(t: Test) {
  const home = t.testdir({})
  const dir = join(home, 'data')
  const start = async (config: object = {}, data = dir) => {
    const agent = await agentWithHttp({ grpc: false, dir: data, config: { acl, enable_script_checks: true, ...config } })
    t.teardown(() => agent.close())
    return agent
  }
  const { check, ran } = program(home)
  const register = async (agent: HttpTestAgent, token = root, body: object = { Name: 'web', Check: check }) => {
    const headers = { 'X-Consul-Token': token }
    const { status, text } = await call(agent.server.port, '/v1/agent/service/register', { method: 'PUT', body, headers })
    return { status, text }
  }
  return { home, dir, start, check, ran, register }
}

const statusOf = (agent: HttpTestAgent) => agent.parts.tables.checkOf('alpha', 'service:web')?.status
/** Longer than the interval of the check, which runs at once when it starts. */
const pause = () => new Promise(resolve => setTimeout(resolve, 1500))

t.test('a program of the API runs for a token that may register it, also after a restart', async t => {
  const { start, check, ran, register } = await scene(t)
  let agent = await start()
  t.match(await register(agent, ''), { status: 403 })
  const headers = { 'X-Consul-Token': root }
  const body = { SecretID: ofWeb, ServiceIdentities: [{ ServiceName: 'web' }] }
  t.match(await call(agent.server.port, '/v1/acl/token', { method: 'PUT', body, headers }), { status: 200 })
  t.match(await register(agent, ofWeb, { Name: 'api', Check: check }), { status: 403 })
  t.match(await register(agent, ofWeb), { status: 200 })
  await until('the first run', async () => statusOf(agent) === 'passing')
  t.equal(statSync(join(agent.dir, 'script-check-key')).mode & 0o777, 0o600)
  await agent.close()

  ran()
  agent = await start()
  await eventually(ran)
  await agent.close()

  agent = await start({ enable_script_checks: false })
  ran()
  await pause()
  t.notOk(ran(), 'not without enable_script_checks')
  t.match(await register(agent), { status: 400, text: /Scripts are disabled on this agent from remote calls/ })
})

t.test('without ACLs that deny by default no program is taken over the API', async t => {
  const { home, start, register } = await scene(t)
  const agent = await start()
  const refusal = {
    status: 400,
    text: /^Invalid check: Script checks are accepted through the API only while ACLs are enforced and deny by default/,
  }
  for (const mode of ['report', 'off'] as const) {
    await agent.parts.acl.setMode(mode)
    t.match(await register(agent), refusal, mode)
  }
  await agent.close()
  const open = await start({ acl: { ...acl, default_policy: 'allow' } }, join(home, 'open'))
  t.match(await register(open), refusal, 'default policy allow')
})

t.test('a stored program runs for no other agent: after a restore, in copied data, or when the record was changed', async t => {
  const { home, dir, start, ran, register } = await scene(t)
  const agent = await start()
  t.match(await register(agent), { status: 200 })
  await until('the first run', async () => statusOf(agent) === 'passing')
  const { archive } = await agent.parts.backup.save()
  const record = (await agent.store.list('local/alpha/check/')).entries.find(({ key }) => key.endsWith('web'))!
  const other = await start({}, join(home, 'other'))
  await agent.close()
  ran()
  await other.parts.backup.restore(archive)
  await until('the check warns', async () => statusOf(other) === 'warning')
  t.match(other.parts.tables.checkOf('alpha', 'service:web')!.output, /^This check does not run/, 'its output says why')
  await pause()
  t.notOk(ran(), 'restored')
  await other.close()

  const copied = join(home, 'copied')
  cpSync(dir, copied, { recursive: true })
  rmSync(join(copied, 'script-check-key'))
  const third = await start({}, copied)
  await pause()
  t.notOk(ran(), 'copied without the key')
  await third.close()

  const changed = await start()
  await eventually(ran)
  const value = Buffer.from(Buffer.from(record.value).toString().replace('echo well', 'echo evil'))
  await changed.store.txn({ ops: [{ op: 'put', key: record.key, value }] })
  await changed.close()
  const last = await start()
  ran()
  await pause()
  t.notOk(ran(), 'changed')
  t.match(await register(last), { status: 200 })
  await eventually(ran)
})
