// A resolver turns off the failover to the default sameness group. The write says so, whichever entry comes last.
import t from 'tap'
import { call } from '../../../support/processes.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

t.test("writing a resolver that turns off the default group's failover prints the line that restores it", async t => {
  const agent = await agentWithHttp({})
  t.teardown(() => agent.close())
  const noteOf = async (body: object) => (await call(agent.server.port, '/v1/config', { method: 'PUT', body })).headers['x-isthmus-note']
  const resolver = (Name: string, fields: object) => noteOf({ Kind: 'service-resolver', Name, ...fields })
  const group = () => noteOf({ Kind: 'sameness-group', Name: 'shop', IncludeLocal: true, DefaultForFailover: true })
  const remedy = 'add: Failover = { "*" = { SamenessGroup = "shop" } }'
  t.equal(await resolver('api', { ConnectTimeout: '3s' }), undefined, 'there is no group yet')
  await resolver('db', {})
  t.match(await group(), `in the service-resolver of api, ${remedy}`, 'a new default group names the resolver')
  t.equal(await group(), undefined, 'only once')
  t.match(await resolver('api', { ConnectTimeout: '4s' }), remedy, 'a changed resolver')
  t.equal(await resolver('cache', {}), undefined, 'an empty resolver is meant to keep calls local')
})
