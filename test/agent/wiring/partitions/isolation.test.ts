// Teams with the same names in one cluster: with the token of one, no route shows or changes anything of the others, or tells that they exist.
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import type { Route } from '../../../../src/agent/apis/http/route.ts'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { seeded } from '../../../support/seeded.ts'
import { visibleCases } from '../../apis/http/visible-cases.ts'
import { client, enforced, fill, must, newTeam, root, type Answer } from './teams.ts'
import { eventually } from '../../../support/until.ts'

const rounds = process.env['ISTHMUS_DEEP'] === '1' ? 25 : 1
const seed = Number(process.env['ISTHMUS_SEED'] ?? 1)
const random = seeded(seed)
const pick = <T>(all: readonly T[]): T => all[Math.floor(random() * all.length)]!
t.setTimeout(1_000_000)

const agent = await agentWithHttp({ acl: enforced })
t.teardown(() => agent.close())
const own = await newTeam(agent.url, 'own')
const others = { theirs: (await newTeam(agent.url, 'theirs')).ask, default: client(agent.url, root) }
const ids = await fill(own.ask, 'mine')
let marks = 0
/** The others write all kinds of records, delete some, and a third partition comes and goes. Returns ids of their records. */
async function othersWrite(): Promise<string[]> {
  const found: string[] = []
  for (const ask of Object.values(others)) {
    const mark = `secret${(marks += 1)}`
    found.push(
      ...Object.values(await fill(ask, mark)),
      ...(await must(ask('acl/tokens'))).map((each: { AccessorID: string }) => each.AccessorID),
    )
    await must(ask('PUT catalog/deregister', { Node: mark }))
    await must(ask('DELETE kv/a/x'))
    await must(ask(`DELETE config/service-defaults/${mark}`))
  }
  await must(others.default('PUT partition', { Name: `secret${marks}` }))
  await must(others.default(`DELETE partition/secret${marks}`))
  return found
}

interface Request {
  route: Route
  path: string
  body?: unknown
}

const viewNames = 'cluster health traffic services instances topology gateways chain nodes peers entries tokens policies'.split(' ')
const views = [...viewNames.map(name => `${name}%3Fname=web`), 'node%3Fname=n1', 'peer%3Fname=east', 'keys', 'key%3Fname=a/x']

/** For each route the requests that are known to reach its handler, and one with names from either team. */
function requests(theirIds: readonly string[]): Request[] {
  const names = ['web', 'n1', 'a/x', 'east', 'app1-sidecar-proxy', 'service-defaults/web', 'any', ids.session, ids.query, ...theirIds]
  return routes.flatMap(route => {
    const known = visibleCases.filter(each => each.route === route.path && (each.method ?? 'GET') === route.method)
    const drawn = { path: route.path.replace(/\*|:\w+/, () => pick(names)), body: route.method === 'GET' ? undefined : {} }
    const more = route.path.endsWith('/views') ? views.map(view => ({ path: `${route.path}?view=:${view}`, body: undefined })) : []
    return [...known, drawn, ...more].map(({ path = route.path, body }) => ({
      route,
      path: withParameter(path.replace('{session}', ids.session).replace('{query}', ids.query), 'proxy-node=n1'),
      body,
    }))
  })
}

function withParameter(path: string, parameter: string): string {
  return `${path}${path.includes('?') ? '&' : '?'}${parameter}`
}

/** Streams are cut after their first lines. */
async function send({ route, path, body }: Request, parameter = ''): Promise<Answer> {
  const request = `${route.method} ${withParameter(path, parameter)}`
  if (!/snapshot\/:proxy|isthmus\/tap$/.test(route.path)) return own.ask(request, body)
  const response = await fetch(`${agent.url}${withParameter(path, parameter)}`, { headers: { 'X-Consul-Token': own.token } })
  const reader = response.body!.getReader()
  const text = Buffer.from((await reader.read()).value ?? []).toString()
  await reader.cancel()
  return { status: response.status, text, index: null, json: undefined }
}

/** Without times, random versions of views, the cluster's revision in the stream of a proxy, and the order of a prepared query's result. */
function steady({ status, text, index }: Answer, { route }: Request): unknown {
  // Each request for a link creates another token.
  if (route.path.endsWith('/sign-in-link')) return { status, partition: /"Partition":"\w+"/.exec(text)?.[0] }
  const plain = text.replace(/"(?:Time|time|nowMs|revision|pauseMs|version)":"?[^,}"]*"?/g, '')
  return { status, index, text: route.path.endsWith('/execute') ? plain.split('').sort().join('') : plain }
}

t.test('what a team reads does not depend on what others write', async t => {
  let answered = 0
  for (let round = 0; round < rounds; round += 1) {
    const reads = requests(await othersWrite()).filter(({ route }) => route.method === 'GET')
    const parameters = reads.map(() => pick(['', '', 'partition=own', 'partition=theirs', 'partition=default']))
    const before = []
    for (const [i, each] of reads.entries()) before.push(await send(each), await send(each, parameters[i]))
    await othersWrite()
    for (const [i, each] of reads.entries()) {
      for (const [j, answer] of [await send(each), await send(each, parameters[i])].entries()) {
        const where = `${each.path} ${j === 0 ? '' : parameters[i]}, seed ${seed}`
        if (/secret\d|internal error; see/.test(answer.text)) t.fail(`${where}: ${answer.text.slice(0, 300)}`)
        const [now, earlier] = [steady(answer, each), steady(before[2 * i + j]!, each)]
        if (JSON.stringify(now) !== JSON.stringify(earlier)) t.same(now, earlier, where)
        if (answer.text.includes('mine')) answered += 1
      }
    }
  }
  t.ok(answered > 30 * rounds, `${answered} answers had records of the team itself`)
})

t.test('no blocking query of a team returns for what others write, and each for its own writes', async t => {
  const waits = requests([]).filter(({ route }) => route.method === 'GET' && route.takes?.includes('index') && route.scope)
  const stop = new AbortController()
  const returned: string[] = []
  let waiting = 0
  for (const each of waits) {
    const { status, index } = await send(each)
    if (status !== 200 || index === null) continue
    waiting += 1
    own.ask(withParameter(each.path, `index=${index}&wait=60s`), undefined, stop.signal).then(
      () => returned.push(each.path),
      () => {},
    )
  }
  await othersWrite()
  await delay(200)
  t.same(returned, [], `none of ${waiting}`)
  Object.assign(ids, await fill(own.ask, 'mine2'))
  await t.resolves(
    eventually(() => returned.length > 30),
    'they return for its own',
  )
  stop.abort()
})

t.test('a partition of others answers like one that does not exist', async t => {
  const theirIds = await othersWrite()
  let refused = 0
  for (const each of requests(theirIds)) {
    if (each.route.scope === undefined && each.route.method !== 'GET') continue
    const [there, nowhere] = [await send(each, 'partition=theirs'), await send(each, 'partition=nobody')]
    const [one, other] = [there, nowhere].map(answer =>
      JSON.stringify(steady({ ...answer, text: answer.text.replace(/theirs|nobody/g, 'NAME') }, each)),
    )
    if (one !== other) t.equal(one, other, `${each.route.method} ${each.path}`)
    if (there.status === 403) refused += 1
  }
  t.ok(refused > 150, `${refused} requests were refused`)
  const [there, nowhere] = [await own.ask('partition/theirs'), await own.ask('partition/nobody')]
  t.same(there.status, 403, "reading another team's partition is denied")
  t.same(there.text, nowhere.text, 'the error is the same as for a missing partition')
})

t.test('no request of a team changes a record outside of its partition', async t => {
  const outside = async () => {
    const { entries } = await agent.store.list('')
    // The CA counts the certificates of all.
    return entries
      .filter(({ key }) => !/^(?:floor\/)?partition\/own\/|^ca\/ledger$/.test(key))
      .map(each => `${each.key}@${each.modRevision}`)
  }
  let written = 0
  for (let round = 0; round < rounds; round += 1) {
    const theirIds = await othersWrite()
    while (agent.parts.tables.partitions().value.length > 2) await delay(10)
    Object.assign(ids, await fill(own.ask, `mine${round + 3}`))
    const before = await outside()
    for (const each of requests(theirIds).filter(({ route }) => route.method !== 'GET')) {
      const inBody =
        typeof each.body === 'object' && !Array.isArray(each.body) ? { ...each.body, Partition: pick(['theirs', 'default']) } : each.body
      const answers = [
        await send(each),
        await send(each, `partition=${pick(['theirs', 'default'])}`),
        await send({ ...each, body: inBody }),
      ]
      for (const { text } of answers)
        if (/secret\d|internal error; see/.test(text)) t.fail(`${each.route.method} ${each.path}: ${text.slice(0, 300)}`)
      if (answers[0]!.status === 200) written += 1
    }
    t.same(await outside(), before, `seed ${seed}, round ${round}`)
  }
  t.ok(written > 20 * rounds, `${written} writes in its own partition succeeded`)
})

t.test('routes of the whole cluster are closed to the operator of a partition', async t => {
  const open = []
  for (const each of requests([]).filter(({ route }) => route.scope === undefined))
    if ((await send(each)).status === 200) open.push(each.route.path)
  t.same(
    [...new Set(open)],
    [
      '/v1/agent/version',
      '/v1/catalog/datacenters',
      '/v1/connect/ca/roots',
      '/v1/agent/connect/ca/roots',
      '/v1/coordinate/datacenters',
      '/v1/status/leader',
      '/v1/status/peers',
      '/v1/acl/mode',
      '/v1/acl/replication',
      '/v1/isthmus/openapi.json',
    ],
    'but for those that need no token',
  )
})
