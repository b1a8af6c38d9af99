/** Nodes of other hosts in the list of members, and how an operator removes them. */
import t, { type Test } from 'tap'
import { Member, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'

const ids = { lost: '11111111-2222-4333-8444-555555555551', gone: '11111111-2222-4333-8444-555555555552' }

async function scene(t: Test) {
  const agent = await agentWithHttp({ acl: { tokens: { initialManagement: '11111111-2222-4333-8444-555555555550' } } })
  t.teardown(() => agent.close())
  const { store, parts } = agent
  const put = async (...members: Member[]) => {
    const { revision } = await store.txn({ ops: members.flatMap(each => putMember(each)) })
    await parts.tables.reached(revision)
  }
  const headers = { 'X-Consul-Token': '11111111-2222-4333-8444-555555555550' }
  const call = async (method: string, path: string, given: Record<string, string> = headers) => {
    const { status, body } = await ask(agent.url, method, path, given)
    return { status, text: String(body) }
  }
  const members = async (query = '', given?: Record<string, string>) =>
    (
      JSON.parse((await call('GET', `/v1/agent/members${query}`, given)).text) as {
        Name: string
        Addr: string
        Status: number
        Tags: Record<string, string>
      }[]
    ).map(({ Name, Addr, Status, Tags }) => `${Name} ${Addr} ${Status} ${Tags['role']}`)
  await put(
    Member.parse({ id: ids.lost, name: 'app-1', address: '10.0.0.1', state: 'failed', changedAt: Date.now() }),
    Member.parse({ id: ids.gone, name: 'app-2', address: '10.0.0.2', state: 'left', changedAt: Date.now() }),
  )
  const check = { checkId: 'serfHealth', name: 'Serf Health Status', status: 'critical' }
  await parts.catalog.register({ node: 'app-1', id: ids.lost, address: '10.0.0.1', check, service: { service: 'web' } })
  return { ...agent, call, members }
}

t.test('members are listed with their state; a token sees those whose nodes it may read', async t => {
  const { members, parts } = await scene(t)
  t.strictSame(await members(), ['alpha 127.0.0.1 1 consul', 'app-1 10.0.0.1 4 node', 'app-2 10.0.0.2 3 node'])
  t.strictSame(await members('?wan=1'), ['alpha.dc1 127.0.0.1 1 consul'])
  t.strictSame(await members(`?filter=${encodeURIComponent('Name == "app-1"')}`), ['app-1 10.0.0.1 4 node'])
  t.strictSame(await members('', {}), [])
  const text = await parts.metrics.getSingleMetricAsString('isthmus_agent_members')
  t.match(text, /state="alive",component="agent"\} 0\n.*state="left",component="agent"\} 1\n.*state="failed",component="agent"\} 1/s)
})

t.test('force-leave takes a lost node out of the catalog, and with prune out of the list, too', async t => {
  const { call, members, parts } = await scene(t)
  t.match(await call('PUT', '/v1/agent/force-leave/app-1?wan=1&prune'), { status: 500, text: /among the servers/ })
  t.strictSame(await call('PUT', '/v1/agent/force-leave/APP-1'), { status: 200, text: '' })
  t.strictSame(
    await members(),
    ['alpha 127.0.0.1 1 consul', 'app-1 10.0.0.1 3 node', 'app-2 10.0.0.2 3 node'],
    'the member is listed as left',
  )
  t.equal(parts.tables.node('app-1').value, undefined, 'its node is removed from the catalog')
  t.strictSame(await call('PUT', '/v1/agent/force-leave/app-1?prune'), { status: 200, text: '' })
  t.strictSame(await call('PUT', `/v1/agent/force-leave/${ids.gone}?prune=1`), { status: 200, text: '' })
  t.strictSame(await members(), ['alpha 127.0.0.1 1 consul'])
  t.strictSame(await call('PUT', '/v1/agent/force-leave/app-1'), { status: 500, text: "agent: No node found with name 'app-1'" })
  t.match(await call('PUT', '/v1/agent/force-leave/app-2', {}), { status: 403 })
})
