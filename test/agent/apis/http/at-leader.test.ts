/** Requests that only the leading server can answer work with every server of the cluster. */
import t from 'tap'
import { eventually } from '../../../support/until.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

const sleep = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))

async function put(url: string, body?: object): Promise<unknown> {
  const answer = await fetch(url, { method: 'PUT', ...(body && { body: JSON.stringify(body) }) })
  return answer.ok ? answer.json() : `${answer.status} ${await answer.text()}`
}

t.test('a session that is renewed through any server lives on, and ends without', async t => {
  const cluster = await severalServers({ settings: { session_ttl_min: '500ms' } })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  const { ID: id } = (await put(`${two.url}/v1/session/create`, { TTL: '1s', Node: 'two' })) as { ID: string }
  for (let i = 0; i < 12; i += 1) {
    await sleep(250)
    const [session] = (await put(`${two.url}/v1/session/renew/${id}`)) as { ID: string }[]
    t.equal(session?.ID, id)
  }
  await eventually(() => one.parts.tables.session(id).value === undefined)
  t.equal(await put(`${two.url}/v1/session/renew/${id}`), `404 Session id '${id}' not found`)
})

t.test('peerings are made and read through any server, also after another one was elected', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  const answer = await fetch(`${two.url}/v1/peering/token`, { method: 'POST', body: JSON.stringify({ PeerName: 'west' }) })
  t.match(await answer.json(), { PeeringToken: /./ })
  const peerings = async ({ url }: { url: string }) =>
    ((await (await fetch(`${url}/v1/peerings`)).json()) as { Name: string; State: string }[]).map(each => `${each.Name} ${each.State}`)
  t.same(await peerings(one), ['west PENDING'], 'the leader lists the peering')
  t.same(await peerings(two), ['west PENDING'], 'the second server lists it')
  t.same(await peerings(three), ['west PENDING'], 'the third server lists it')

  const read = await fetch(`${three.url}/v1/peering/west`)
  const poll = fetch(`${three.url}/v1/peering/west?index=${read.headers.get('x-consul-index')}&wait=60s`)
  await sleep(100)
  await one.closing.close()
  t.same(await peerings(two), ['west PENDING'], 'the second server lists the peering after the failover')
  t.same(await peerings(three), ['west PENDING'], 'the third server lists it, too')
  t.match(await (await poll).json(), { State: 'PENDING' }, 'a leader that closes answers its blocking queries')
  await fetch(`${two.url}/v1/peering/west`, { method: 'DELETE' })
  await eventually(async () => (await peerings(three)).length === 0)
})
