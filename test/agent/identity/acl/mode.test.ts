// The mode of access control lists: one for the cluster, kept in its store, changed while it runs.
import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { addToKeyFile, readKeyFile } from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { agentWithHttp, type AgentPartsOptions, type HttpTestAgent } from '../../../support/scenes/agent-parts.ts'
import { call, type Answer } from '../../../support/processes.ts'
import { eventually } from '../../../support/until.ts'

const root = '11111111-2222-3333-4444-555555555555'

async function start(t: Test, options: AgentPartsOptions = {}): Promise<HttpTestAgent> {
  const agent = await agentWithHttp({ grpc: false, ...options })
  t.teardown(() => agent.close())
  return agent
}

type Ask = (method: string, path: string, body?: unknown, headers?: Record<string, string>) => Promise<Answer>
const asking =
  (agent: HttpTestAgent, token = ''): Ask =>
  (method, path, body, headers = {}) =>
    call(agent.server.port, path, { method, body, headers: { ...(token !== '' && { 'X-Consul-Token': token }), ...headers } })
const change = async (ask: Ask, Mode: string) => {
  const { status, text } = await ask('PUT', '/v1/acl/mode', { Mode })
  return [status, status === 200 ? (JSON.parse(text) as { Mode: string }).Mode : text]
}
/** As a proxy in front hands on what came from elsewhere. */
const fromElsewhere = { 'X-Forwarded-For': '192.0.2.1' }

t.test('acl.enabled sets the mode of a new cluster; later the kept one counts, and a difference is logged', async t => {
  const dir = t.testdir({})
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void lines.push(line) } })
  const run = async (acl: object | undefined, work: (agent: HttpTestAgent) => Promise<void>) => {
    const agent = await agentWithHttp({ grpc: false, dir, logger, config: acl ? { acl } : {} })
    try {
      await work(agent)
    } finally {
      await agent.close()
    }
    return lines.splice(0).filter(each => each.includes('isthmus acl mode'))
  }
  const has = (mode: string) => async (agent: HttpTestAgent) => void t.equal(agent.parts.acl.mode, mode)
  t.same(await run(undefined, has('off')), [])
  t.same(await run({ enabled: false }, has('off')), [])
  const tokens = { initial_management: root }
  t.same(await run({ enabled: true, default_policy: 'deny', tokens }, has('enforce')), [])
  t.match(await run({ enabled: false }, has('enforce')), [/"configured":"acl.enabled = false".*to change it: isthmus acl mode off/])
  t.same(await run(undefined, async agent => void t.same(await change(asking(agent, root), 'off'), [200, 'off'])), [])
  t.match(await run({ enabled: true }, has('off')), [/isthmus acl mode enforce/])
})

t.test('the default policy is kept with the mode, so that a configuration without acl does not open the cluster', async t => {
  const dir = t.testdir({})
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void lines.push(line) } })
  const run = async (acl: object | undefined) => {
    const agent = await agentWithHttp({ grpc: false, dir, logger, config: acl ? { acl } : {} })
    const write = await asking(agent)('PUT', '/v1/kv/a', '1')
    const { DefaultPolicy } = (await asking(agent)('GET', '/v1/acl/mode')).json as { DefaultPolicy: string }
    await agent.close()
    return [write.status, DefaultPolicy, lines.splice(0).filter(each => each.includes('default_policy')).length]
  }
  t.same(await run({ enabled: true, default_policy: 'deny' }), [403, 'deny', 0])
  t.same(await run(undefined), [403, 'deny', 1], 'kept, and logged')
  t.same(await run({ default_policy: 'allow' }), [200, 'allow', 1], 'changed by the configuration, and logged')
  t.same(await run(undefined), [200, 'allow', 0])
})

t.test('the mode says when no token manages the cluster any more', async t => {
  const agent = await start(t, { acl: {} })
  const { AccessorID, SecretID } = (await asking(agent)('PUT', '/v1/acl/bootstrap')).json as { AccessorID: string; SecretID: string }
  const managed = async () => (await asking(agent)('GET', '/v1/acl/mode')).json
  t.match(await managed(), { Bootstrapped: true, HasManagementToken: true })
  const demoted = await asking(agent, SecretID)('PUT', `/v1/acl/token/${AccessorID}`, { Policies: [] })
  t.equal(demoted.status, 200, demoted.text)
  t.match(await managed(), { Bootstrapped: true, HasManagementToken: false })
})

t.test('while there is no management token the machine of the agent manages the mode, then acl:write does in every mode', async t => {
  const agent = await start(t, { config: { acl: { default_policy: 'deny' } } })
  const nobody = asking(agent)
  t.match(await nobody('PUT', '/v1/acl/mode', { Mode: 'report' }, fromElsewhere), { status: 403, text: /no management token yet/ })
  t.match(await change(nobody, 'enforce'), [500, /run "isthmus acl mode report", "isthmus acl bootstrap", /])
  t.match(await change(nobody, 'on'), [400, /Mode "on" is unknown; it is one of: off, report, enforce/])
  t.equal((await nobody('PUT', '/v1/acl/bootstrap')).status, 401)
  t.same(await change(nobody, 'report'), [200, 'report'])
  const made = await nobody('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })
  t.equal(made.status, 200)
  const manager = asking(agent, root)
  for (const mode of ['enforce', 'off', 'report']) {
    t.match(await change(nobody, mode), [403, /anonymous token lacks permission 'acl:write'/], `to ${mode} without a token`)
    t.match(await change(asking(agent, 'x'), mode), [403, 'ACL not found'])
    t.same(await change(manager, mode), [200, mode])
  }
  // Nobody makes a token for later while the rules do not count.
  t.equal((await nobody('PUT', '/v1/acl/token', { Policies: [{ Name: 'global-management' }] })).status, 403)
  t.equal((await nobody('PUT', '/v1/agent/token/default', { Token: '' })).status, 403)
  t.equal((await nobody('GET', '/v1/acl/report')).status, 403)
  t.equal((await nobody('PUT', '/v1/kv/a', '1')).status, 200)
})

t.test('a lost management token is replaced with the reset file, in every mode', async t => {
  const agent = await start(t, { acl: {} })
  const nobody = asking(agent)
  let token = ((await nobody('PUT', '/v1/acl/bootstrap')).json as { SecretID: string }).SecretID
  for (const mode of ['enforce', 'report', 'off']) {
    await change(asking(agent, token), mode)
    const refused = await nobody('PUT', '/v1/acl/bootstrap')
    t.match(refused, { status: 403, text: /ACL bootstrap no longer allowed \(reset index: \d+\)/ }, mode)
    const [, index] = /reset index: (\d+)/.exec(refused.text)!
    writeFileSync(join(agent.dir, 'acl-bootstrap-reset'), index!)
    const made = await nobody('PUT', '/v1/acl/bootstrap')
    t.equal(made.status, 200, mode)
    token = (made.json as { SecretID: string }).SecretID
    t.equal((await nobody('PUT', '/v1/acl/bootstrap')).status, 403, 'the file counts once')
  }
})

t.test('what is for this machine alone is for tokens from everywhere, once ACLs deny by default', async t => {
  const agent = await start(t, { acl: { tokens: { initialManagement: root } } })
  await agent.parts.localAgent.registerService({ name: 'web', port: 80, connect: { sidecarService: { name: '' } } })
  const paths = ['/v1/snapshot', '/v1/internal/isthmus/serving/web-sidecar-proxy'] as const
  const statuses = async (token: string) => [
    (await asking(agent, token)('GET', paths[0], undefined, fromElsewhere)).status,
    (await asking(agent, token)('PUT', paths[1], {}, fromElsewhere)).status,
  ]
  t.same(await statuses(root), [200, 200])
  t.same(await statuses(''), [403, 403])
  const { json } = await asking(agent, root)('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: 'web' }] })
  t.same(await statuses((json as { SecretID: string }).SecretID), [403, 200], 'the token of the service')
  await change(asking(agent, root), 'report')
  t.same(await statuses(root), [403, 403])
  const open = await start(t, { acl: { defaultPolicy: 'allow', tokens: { initialManagement: root } } })
  t.equal((await asking(open, root)('GET', paths[0], undefined, fromElsewhere)).status, 403, 'not while the default is to allow')
})

t.test('an agent that other hosts reach stays enforcing', async t => {
  const dir = t.testdir({})
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
  // The address of the setting only: these agents listen on loopback.
  const config = { acl, client_addr: '192.0.2.7' }
  const agent = await agentWithHttp({ grpc: false, dir, config })
  for (const mode of ['report', 'off'])
    t.match(await change(asking(agent, root), mode), [500, /listens on client_addr 192\.0\.2\.7, where only ACLs/])
  t.equal(agent.parts.acl.mode, 'enforce')
  await agent.close()
  const closed = await agentWithHttp({ grpc: false, dir, config: { acl } })
  t.same(await change(asking(closed, root), 'report'), [200, 'report'])
  await closed.close()
  await t.rejects(agentWithHttp({ grpc: false, dir, config }), /the ACL mode of this cluster is report: .* run "isthmus acl mode enforce"/)
})

t.test('a restore keeps the mode', async t => {
  const agent = await start(t)
  const archive = Buffer.from(await (await fetch(`${agent.url}/v1/snapshot`)).arrayBuffer())
  await change(asking(agent), 'report')
  await asking(agent)('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })
  await change(asking(agent, root), 'enforce')
  const restored = await fetch(`${agent.url}/v1/snapshot`, { method: 'PUT', body: archive, headers: { 'X-Consul-Token': root } })
  t.equal(restored.status, 200, await restored.text())
  t.equal(agent.parts.acl.mode, 'enforce')
})

t.test('a new server that takes over an enforcing cluster enforces, too', async t => {
  const config = { acl: { default_policy: 'deny' } }
  const [lost, found] = [await start(t, { config }), await start(t, { config, nodeId: '1c652b4a-205d-67c9-7aee-11a8075af0f7' })]
  await change(asking(lost), 'report')
  await asking(lost)('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })
  await change(asking(lost, root), 'enforce')
  const saved = await fetch(`${lost.url}/v1/snapshot`, { headers: { 'X-Consul-Token': root } })
  const archive = Buffer.from(await saved.arrayBuffer())
  const { file } = found.parts.backup.key
  addToKeyFile(file, readKeyFile(lost.parts.backup.key.file)!)
  const proof = new Seal(readKeyFile(file)!).prove(createHash('sha256').update(archive).digest())
  t.equal((await asking(found)('GET', '/v1/kv/a')).status, 404)
  const restored = await fetch(`${found.url}/v1/snapshot?key-proof=${encodeURIComponent(proof)}`, { method: 'PUT', body: archive })
  t.match(await restored.text(), /The ACL mode is enforce, as it was in the saved cluster/)
  t.same((await asking(found)('GET', '/v1/kv/a')).status, 403, 'a request without a token is denied')
  t.same((await asking(found, root)('GET', '/v1/kv/a')).status, 404, 'the restored management token may read')
})

t.test('a query that waits since before the switch is answered by the rules', async t => {
  const agent = await start(t, { config: { acl: { default_policy: 'deny' } } })
  const nobody = asking(agent)
  const { headers } = await nobody('GET', '/v1/catalog/services')
  await change(nobody, 'report')
  await nobody('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })
  await change(asking(agent, root), 'off')
  const now = (await nobody('GET', '/v1/catalog/services')).headers['x-consul-index'] as string
  t.ok(Number(now) > Number(headers['x-consul-index']))
  const waiting = nobody('GET', `/v1/catalog/services?index=${now}&wait=60s`)
  await new Promise(resolve => setTimeout(resolve, 100))
  await change(asking(agent, root), 'enforce')
  t.same((await waiting).json, {})
})

t.test('requests that wait while a default token is set and ACLs are enforced are judged by that token', async t => {
  const agent = await start(t, { config: { acl: { default_policy: 'deny' } } })
  const { acl, kv } = agent.parts
  t.same(await change(asking(agent), 'report'), [200, 'report'])
  t.equal((await asking(agent)('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })).status, 200)
  const rules = 'key_prefix "" { policy = "read" }'
  t.equal((await asking(agent, root)('PUT', '/v1/acl/policy', { Name: 'reads', Rules: rules })).status, 200)
  const { SecretID } = (await asking(agent, root)('PUT', '/v1/acl/token', { Policies: [{ Name: 'reads' }] })).json as { SecretID: string }
  await kv.put('a', Buffer.from('1'), {})
  const index = (await asking(agent)('GET', '/v1/kv/a')).headers['x-consul-index']
  const waiting = asking(agent)('GET', `/v1/kv/a?index=${String(index)}&wait=60s`)
  await eventually(() => acl.denials.list()[0]?.count === 2)
  t.equal((await asking(agent, root)('PUT', '/v1/agent/token/default', { Token: SecretID })).status, 200)
  t.same(await change(asking(agent, root), 'enforce'), [200, 'enforce'])
  t.match(await waiting, { status: 200, json: [{ Value: 'MQ==' }] })
  t.same(acl.denials.list(), [])
})
