/** What the API tells about several servers, through any of them. */
import { readFileSync } from 'node:fs'
import t from 'tap'
import { eventually } from '../../../support/until.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

async function get<T>(url: string): Promise<T> {
  return (await (await fetch(url)).json()) as T
}

const cluster = await severalServers()
t.teardown(() => cluster.close())
const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
const all = [one, two, three]

t.test('every server tells the same about the leader and the others', async t => {
  const address = ({ grpcTlsPort }: (typeof all)[0]) => `127.0.0.1:${grpcTlsPort}`
  const ids = all.map(({ parts }) => parts.config.nodeId)
  for (const { url, parts } of all) {
    t.equal(await get(`${url}/v1/status/leader`), address(one))
    t.same((await get<string[]>(`${url}/v1/status/peers`)).sort(), all.map(address).sort())
    const { Servers: peers } = await get<{ Servers: { Node: string; ID: string; Leader: boolean }[] }>(
      `${url}/v1/operator/raft/configuration`,
    )
    t.same(
      peers.map(each => [each.Node, each.ID, each.Leader]),
      [
        ['one', ids[0], true],
        ['three', ids[2], false],
        ['two', ids[1], false],
      ],
    )
    t.match(await get(`${url}/v1/operator/autopilot/health`), { Healthy: true, FailureTolerance: 1 })
    t.match(await get(`${url}/v1/operator/autopilot/state`), { Leader: ids[0] })
    const { Gauges: gauges } = await get<{ Gauges: { Name: string; Value: number }[] }>(`${url}/v1/agent/metrics`)
    t.same(Object.fromEntries(gauges.filter(each => /^consul\.(?!runtime)/.test(each.Name)).map(each => [each.Name, each.Value])), {
      'consul.autopilot.failure_tolerance': 1,
      'consul.autopilot.healthy': 1,
      'consul.raft.peers': 3,
      'consul.server.isLeader': Number(parts.config.nodeName === 'one'),
    })
    const { Stats: stats } = await get<{ Stats: Record<string, Record<string, string>> }>(`${url}/v1/agent/self`)
    const isLeader = parts.config.nodeName === 'one'
    t.match(stats, {
      consul: { bootstrap: 'false', leader: String(isLeader), leader_addr: address(one) },
      raft: { num_peers: '2', state: isLeader ? 'Leader' : 'Follower' },
      serf_lan: { members: '3' },
    })
    const members = await get<{ Name: string; Port: number; Tags: { role: string } }[]>(`${url}/v1/agent/members`)
    t.same(
      members.map(each => [each.Name, each.Tags.role, each.Port]).sort(([a], [b]) => (a! < b! ? -1 : 1)),
      [
        ['one', 'consul', one.grpcTlsPort],
        ['three', 'consul', all[2]!.grpcTlsPort],
        ['two', 'consul', two.grpcTlsPort],
      ],
    )
  }
})

/** There is no number of servers to expect, and Consul's store has no members of its own. */
const different = new Set(['expect', 'StoreMembers'])
const ofOneCluster =
  /^(?:id|leader|name|node|voters|address|addr|.*port|lastcontact|stablesince|.*index|lastterm|vec|error|adjustment|height|)$/i

/** Ids, names and figures of one cluster are replaced by what they are. */
function shapeOf(value: unknown, name = ''): unknown {
  if (Array.isArray(value)) {
    const all = value.map(each => JSON.stringify(shapeOf(each, name)))
    return [...new Set(all)].sort().map(each => JSON.parse(each) as unknown)
  }
  if (typeof value !== 'object' || value === null) return ofOneCluster.test(name) && typeof value !== 'boolean' ? typeof value : value
  const members = Object.entries(value).filter(([key]) => !different.has(key))
  if (members.every(([key]) => /^[0-9a-f-]{36}$/.test(key))) return shapeOf(members.map(([, each]) => each as unknown))
  return Object.fromEntries(members.map(([key, each]) => [key, shapeOf(each, key)]))
}

t.test('the answers have the shape of those of three Consul servers', async t => {
  const { url } = two
  const { answers } = JSON.parse(readFileSync('test/golden/shapes/three-servers.json', 'utf8')) as { answers: Record<string, unknown> }
  for (const [path, expected] of Object.entries(answers)) t.same(shapeOf(await get(url + path)), shapeOf(expected), path)
})

t.test('the settings of autopilot are the same on all servers', async t => {
  const path = '/v1/operator/autopilot/configuration'
  const { ModifyIndex: index } = await get<{ ModifyIndex: number }>(one.url + path)
  const put = async (url: string) =>
    (await fetch(`${url}${path}?cas=${index}`, { method: 'PUT', body: '{"MaxTrailingLogs": 7}' })).json() as Promise<boolean>
  t.same(
    [await put(one.url), await put(two.url)],
    [true, false],
    'the first write succeeds, and one with the same index at another server fails',
  )
  t.match(await get(two.url + path), { MaxTrailingLogs: 7 })
})

t.test('a server that runs is not removed', async t => {
  const remove = async (query: string) => {
    const answer = await fetch(`${one.url}/v1/operator/raft/peer?${query}`, { method: 'DELETE' })
    return [answer.status, await answer.text()]
  }
  const [status, text] = await remove(`id=${two.parts.config.nodeId}`)
  t.equal(status, 500)
  t.match(text, /the server two is running; stop it/)
  t.same(await remove('id=x'), [500, 'id "x" was not found in the Raft configuration'])
})

t.test('events, coordinates and denied requests are the same whichever server is asked', async t => {
  const put = async (url: string, body: unknown) => (await fetch(url, { method: 'PUT', body: JSON.stringify(body) })).status
  t.equal(await put(`${two.url}/v1/event/fire/deploy?node=three`, 'now'), 200)
  const events = async ({ url }: { url: string }) => (await get<{ Name: string }[]>(`${url}/v1/event/list`)).map(each => each.Name)
  t.same([await events(one), await events(two), await events(three)], [[], [], ['deploy']], 'it is for the agent of one node')

  const Coord = { Vec: [1, 0, 0, 0, 0, 0, 0, 0], Error: 1, Adjustment: 0, Height: 0 }
  t.equal(await put(`${three.url}/v1/coordinate/update`, { Node: 'two', Coord }), 200)
  t.match(await get(`${two.url}/v1/coordinate/node/two`), [{ Node: 'two', Coord }])

  const mode = (value: string) => put(`${one.url}/v1/acl/mode`, { Mode: value })
  t.equal(await mode('report'), 200)
  await eventually(() => [two, three].every(({ parts }) => parts.acl.mode === 'report'))
  for (const { url } of [one, two, three]) await fetch(`${url}/v1/kv/a`, { headers: { 'X-Consul-Token': 'unknown' } })
  await fetch(`${two.url}/v1/peerings`, { headers: { 'X-Consul-Token': 'unknown' } })
  const denied = async ({ url }: { url: string }) => {
    const { Tokens } = await get<{ Tokens: { Denials: { Resource: string; Count: number; From: string }[] }[] }>(`${url}/v1/acl/report`)
    return Tokens.flatMap(each => each.Denials.map(({ Resource, Count, From }) => `${Resource} ${Count} ${From}`)).sort()
  }
  const [first, ...others] = [await denied(one), await denied(two), await denied(three)]
  t.same(others, [first, first])
  t.match(first, ['key 3 127.0.0.1', 'peering 1 127.0.0.1', 'token 4 127.0.0.1'])
})

t.test('the lead is left to another server', async t => {
  const transfer = async (query = '') => {
    const answer = await fetch(`${two.url}/v1/operator/raft/transfer-leader${query}`, { method: 'POST' })
    return [answer.status, await answer.text()]
  }
  t.same(await transfer('?id=nobody'), [500, 'Could not find address for server id nobody'])
  t.same(await transfer(`?id=${one.parts.config.nodeId}`), [500, 'cannot transfer leadership to itself'])
  t.same(await transfer(`?id=${three.parts.config.nodeId}`), [200, '{\n    "Success": true\n}\n'])
  await eventually(() => three.parts.servers.isLeading)
  t.same(
    [one, two].map(({ parts }) => parts.servers.isLeading),
    [false, false],
  )
  t.same((await transfer())[0], 200)
  await eventually(() => !three.parts.servers.isLeading && (one.parts.servers.isLeading || two.parts.servers.isLeading))
})

t.end()
