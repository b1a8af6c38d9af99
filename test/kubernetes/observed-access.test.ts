// No answer about access says "closed" while the called pod is in the mode observe.
import t from 'tap'
import { putRecord } from '../../src/agent/state/catalog/commit.ts'
import { keys } from '../../src/agent/state/catalog/keys.ts'
import { accessHeader } from '../../src/wire/sharing/access-report.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'

const agent = await agentWithHttp({ defaultAction: 'deny' })
t.teardown(() => agent.close())
const send = (method: string, path: string, body?: object) => fetch(agent.url + path, { method, body: JSON.stringify(body) })
const isAllowed = async (source: string) =>
  ((await (await send('GET', `/v1/connect/intentions/check?source=${source}&destination=api`)).json()) as { Allowed: boolean }).Allowed
const setMode = (mode: string) => {
  const pod = { namespace: 'shop', name: 'api-0', uid: '1', address: '127.0.0.1', mode, names: [{ service: 'api' }], ports: [] }
  return agent.parts.catalog.change({ ops: [putRecord(keys.pod(pod.address), pod)] })
}
const intentions = (Action: string) => ({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action }] })
const revoke = async () => {
  await send('PUT', '/v1/config', intentions('allow'))
  return (await send('PUT', '/v1/config', intentions('deny'))).headers.get(accessHeader) ?? ''
}
await send('PUT', '/v1/config', { Kind: 'ingress-gateway', Name: 'edge' })
for (const Name of ['api', 'web']) await send('PUT', '/v1/agent/service/register', { Name, Port: 9, Connect: { SidecarService: {} } })

t.test('in the mode observe', async t => {
  await setMode('observe')
  t.ok(await isAllowed('web'), 'a local caller is allowed')
  t.notOk(await isAllowed('edge'), 'a gateway is not')
  const preview = await (await send('POST', '/v1/isthmus/whatif', { Write: [intentions('deny')] })).text()
  t.match(preview, /"Before":{"Verdict":"allow".*"After":{"Verdict":"deny"/, 'whatif sees that a new denial changes something')
  t.match(await revoke(), /shop is in the mode observe.*inject=enforce/, 'a revocation says that plaintext stays open')
  t.notOk(await isAllowed('web'), 'the denial applies to calls with an identity')
})

t.test('in the mode enforce', async t => {
  await setMode('enforce')
  t.notOk(await isAllowed('other'), 'the default denies')
  t.notMatch(await revoke(), /observe/)
})
