/** An event is for the nodes and services that exist when it is fired. */
import t from 'tap'
import { severalServers } from '../../../support/scenes/several-servers.ts'

t.test('a later node or service does not get earlier events', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const { url } = await cluster.start('one')
  const put = (path: string, body = '') => fetch(`${url}/v1/${path}`, { method: 'PUT', body })
  const names = async (at: string) => ((await (await fetch(`${at}/v1/event/list`)).json()) as { Name: string }[]).map(each => each.Name)
  await put('event/fire/early')
  await put('event/fire/early-web?service=web')
  const two = await cluster.start('two')
  await put('agent/service/register', '{"Name": "web"}')
  await put('event/fire/late')
  await put('event/fire/late-web?service=web')
  await put('agent/service/register', '{"Name": "web", "Port": 1}')
  t.same(await names(url), ['early', 'late', 'late-web'])
  t.same(await names(two.url), ['late'])
})
