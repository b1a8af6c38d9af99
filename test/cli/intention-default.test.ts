// Who may call where no intention decides: said beside the intentions, and not in the output that scripts read.
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

void t.test('a list of intentions is followed by the default on standard error', async t => {
  for (const [defaultAction, said] of [
    [
      'allow',
      {
        all: `every service of this cluster may call every service: the default is "allow". To change that: isthmus intention create -deny '*' '*'`,
        called: `every service of this cluster may call api: the default is "allow". To change that: isthmus intention create -deny '*' api`,
        caller: `web may call every service: the default is "allow". To change that: isthmus intention create -deny web '*'`,
      },
    ],
    [
      'deny',
      {
        all: 'no service may call another: the default is "deny". To change that: isthmus intention create CALLER SERVICE',
        called: 'no service may call api: the default is "deny". To change that: isthmus intention create CALLER api',
        caller: 'web may call no service: the default is "deny". To change that: isthmus intention create web SERVICE',
      },
    ],
  ] as const) {
    const agent = await agentWithHttp({ defaultAction })
    t.teardown(() => agent.close())
    const run = against(agent.url)
    const printed = (stdout: string, text?: string) => ({
      code: 0,
      stdout,
      stderr: text === undefined ? '' : `If no intention matches, ${text}, or set default_intention_policy in the agent's configuration.\n`,
    })
    t.same(await run(['intention', 'list']), printed('There are no intentions.\n', said.all))
    t.same(await run(['intention', 'match', 'api']), printed('', said.called))
    t.same((await run(['intention', 'create', '-deny', 'web', 'api'])).code, 0)
    t.same(await run(['intention', 'match', 'api']), printed('web => api (deny)\n', said.called))
    t.same(await run(['intention', 'match', '-source', 'web']), printed('web => api (deny)\n', said.caller))
    t.same((await run(['intention', 'create', '-deny', '*', 'api'])).code, 0)
    t.same(
      await run(['intention', 'match', 'api']),
      printed('web => api (deny)\n* => api (deny)\n'),
      'an intention for all decides instead',
    )
    t.equal((await run(['intention', 'list'])).stderr, printed('', said.all).stderr, 'and only for that service')
  }
})

void t.test('each command that shows a denial says when it is only audited', async t => {
  const agent = await agentWithHttp({ defaultAction: 'deny' })
  t.teardown(() => agent.close())
  const run = against(agent.url)
  const entry = { Kind: 'service-intentions', Name: 'pay', Meta: { 'isthmus-audit': 'true' }, Sources: [{ Name: '*', Action: 'deny' }] }
  const warning = /pay are in audit mode: every caller that they deny gets through/
  t.match(await run(['config', 'write', '-'], JSON.stringify(entry)), { code: 0, stderr: warning })
  for (const args of [['list'], ['match', 'pay'], ['match', '-source', 'web'], ['check', 'web', 'pay']]) {
    t.match((await run(['intention', ...args])).stderr, warning, args.join(' '))
  }
  t.notMatch((await run(['intention', 'match', 'other'])).stderr, warning)
})

void t.test('match names the paths that are open without an intention, and the peerings that do not exist', async t => {
  const agent = await agentWithHttp({ defaultAction: 'deny' })
  t.teardown(() => agent.close())
  const run = against(agent.url)
  const put = (path: string, body: object) => fetch(agent.url + path, { method: 'PUT', body: JSON.stringify(body) })
  const exposing = (Path: string) => ({ Expose: { Paths: [{ Path, LocalPathPort: 9090, ListenerPort: 21500 }] } })
  const sidecar = (Node: string, more = {}) => {
    const Service = { Service: 'pay-sidecar-proxy', Kind: 'connect-proxy', Port: 21000, Proxy: { DestinationServiceName: 'pay', ...more } }
    return put('/v1/catalog/register', { Node, Address: '127.0.0.9', Service })
  }
  const notes = async () => (await run(['intention', 'match', 'pay'])).stderr.split('\n').filter(line => /exposes|peering/.test(line))
  const open = (path: string) =>
    `Warning: a sidecar of pay exposes ${path} on port 21500 to every host that reaches it; intentions do not apply there.`
  await put('/v1/config', { Kind: 'proxy-defaults', Name: 'global', ...exposing('/metrics') })
  await sidecar('a', exposing('/pay'))
  t.same(await notes(), [open('/pay')])
  await sidecar('b')
  await put('/v1/config', { Kind: 'service-intentions', Name: 'pay', Sources: [{ Name: 'old', Peer: 'gone', Action: 'allow' }] })
  t.same(await notes(), [
    'Note: there is no peering gone; the intentions for its callers apply once a peering gets that name.',
    open('/pay'),
    open('/metrics'),
  ])
})
