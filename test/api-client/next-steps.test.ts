// Usual mistakes of a first day end with what to do.
import t from 'tap'
import { withNextStep } from '../../src/api-client/next-steps.ts'
import { plainText } from '../../src/lib/text/advice.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from '../cli/harness.ts'

void t.test('an error in the words of Consul is followed by the next step', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const run = against(agent.url)
  const written = async (entry: object) => (await run(['config', 'write', '-'], JSON.stringify(entry))).stderr
  await run(['intention', 'create', '-deny', 'shop', 'stock'])
  t.match((await run(['intention', 'create', 'shop', 'stock'])).stderr, /\nnext: .*--replace/)
  const Sources = [{ Name: 'shop', Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/' } }] }]
  t.match(await written({ Kind: 'service-intentions', Name: 'pay', Sources }), /\nnext: set the protocol/)
  t.match(await written({ Kind: 'service-splitter', Name: 'pay', Splits: [{ Weight: 100 }] }), /\nnext: set the protocol/)
  t.match(await written({ service: { name: 'pay' } }), /\nnext: .*services register/)
})

void t.test('a new root comes with the time that copies of the old one have left', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const settings = JSON.stringify({ Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } })
  const set = () => against(agent.url)(['connect', 'ca', 'set-config', '-config-file', '-'], settings)
  t.match(await set(), { code: 0, stderr: /copies of ca\.pem.* They stop working on 20.*: copy data_dir\/ca\.pem again/ })
  t.equal((await set()).stderr, '')
})

void t.test('a verdict comes with a warning while the sidecar that enforces it follows no server', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const sidecarService = { check: { ttlMs: 3_600_000, status: 'passing' } }
  await agent.parts.localAgent.registerService({ name: 'pay', port: 80, connect: { sidecarService } })
  const run = against(agent.url)
  const warning = /Warning: .*pay.* gets no changes/
  t.match((await run(['why', 'web', 'pay'])).stderr, warning)
  t.match((await run(['intention', 'match', 'pay'])).stderr, warning)
  t.notMatch((await run(['intention', 'match', 'web'])).stderr, warning)
})

void t.test('a missing gateway, a token of the wrong kind and a missing service token name the command to run', t => {
  for (const [error, command] of [
    [
      'servers are configured to PeerThroughMeshGateways, but no mesh gateway instances are registered',
      '"isthmus gateway --address HOST:PORT"',
    ],
    ['peering token server name value is empty', 'a join token; run "isthmus peering generate-token"'],
    [`Permission denied: anonymous token lacks permission 'service:write' on "api"`, '--service-identity'],
  ] as const)
    t.match(plainText(withNextStep(error)).split('\nnext: '), [error, command])
  t.end()
})
