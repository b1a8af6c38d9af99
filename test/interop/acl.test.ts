// Which permission each endpoint needs: a real Consul and we are asked the same without a token, with one whose policy is too small, and with
// the right one. CONSUL_BIN names the binary.
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { call, type Answer } from '../support/processes.ts'
import { until } from '../support/until.ts'
import { seeded } from '../support/seeded.ts'
import { textOf, type Rule } from '../support/slow-rules.ts'
import { root } from '../support/test-tokens.ts'
import { cases, type AclCase } from './acl-cases.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'

interface Cluster {
  ask: (method: string, path: string, body: unknown, token: string) => Promise<Answer>
  /** A token with these rules. */
  token(rules: string): Promise<string>
}

/** What a Consul does not have in its first seconds. */
const late = new Set(['/v1/agent/metrics', '/v1/coordinate/node/dc1-1'])

/** Ids that differ between the two. */
type Ids = Record<string, string>

async function fill({ ask }: Cluster): Promise<Ids> {
  const write = async (method: string, path: string, body?: unknown) => {
    const answer = await ask(method, path, body, root)
    if (answer.status >= 300) throw new Error(`${method} ${path}: ${answer.status} ${answer.text}`)
    return answer.json as { ID: string }
  }
  const instance = (node: string, name: string, more: object = {}) =>
    write('PUT', '/v1/catalog/register', {
      Node: node,
      Address: '10.0.0.1',
      Service: { ID: `${name}-1`, Service: name, Port: 80, ...more },
      Checks: [{ CheckID: `${name}-check`, ServiceID: `${name}-1`, Status: 'passing' }],
    })
  await instance('n1', 'web')
  await instance('n1', 'db')
  await instance('n2', 'web')
  await instance('n2', 'web-sidecar-proxy', { Kind: 'connect-proxy', Proxy: { DestinationServiceName: 'web' } })
  await write('PUT', '/v1/agent/service/register', { ID: 'app1', Name: 'app', Check: { CheckID: 'app-ttl', TTL: '10m' } })
  for (const key of ['a/x', 'a/y', 'b/z', 'c/keep', 'c/drop']) await write('PUT', `/v1/kv/${key}`, '1')
  const entries = [
    { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
    { Kind: 'service-defaults', Name: 'web', Protocol: 'http' },
    { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'web', Action: 'allow' }] },
    { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'web', Consumers: [{ Peer: 'east' }] }] },
    { Kind: 'ingress-gateway', Name: 'gate', Listeners: [{ Port: 80, Protocol: 'http', Services: [{ Name: 'web' }, { Name: 'db' }] }] },
  ]
  for (const entry of entries) await write('PUT', '/v1/config', entry)
  const session = await write('PUT', '/v1/session/create', { Node: 'n1', Checks: [] })
  const query = await write('POST', '/v1/query', { Name: 'web-q', Service: { Service: 'web' } })
  const unnamed = await write('POST', '/v1/query', { Session: session.ID, Service: { Service: 'web' } })
  await write('PUT', '/v1/event/fire/deploy')
  return { session: session.ID, query: query.ID, unnamed: unnamed.ID }
}

/** What of an answer must be equal: what it holds, not how it was made. */
function essence({ status, text, json, headers }: Answer): unknown {
  const filtered = headers['x-consul-results-filtered-by-acls'] ?? ''
  // Some of its denials do not say what is missing.
  if (status === 403) return [status, text.startsWith('Permission denied')]
  if (status >= 400) {
    const { Errors } = (json ?? {}) as { Errors?: unknown }
    return [status, (Errors ? JSON.stringify(Errors) : text).replaceAll(/AccessorID '[^']*'/g, '').replaceAll(/[0-9a-f-]{36}/g, 'ID')]
  }
  if (Array.isArray(json)) return [status, json.length, filtered]
  if (typeof json !== 'object' || json === null) return [status, filtered]
  const { Results, Nodes, Services, Upstreams, Errors, Hash: _hash, ...rest } = json as Record<string, unknown>
  const lists = [Results, Nodes, Services, Upstreams, Errors].map(each =>
    Array.isArray(each) ? each.length : each && typeof each === 'object' ? Object.keys(each).sort() : null,
  )
  return [status, Object.keys(rest).sort(), lists, filtered]
}

const policies = 64
const requestsOfEach = 8

const names: Record<string, string[]> = {
  service: ['', 'w', 'web', 'db', 'app', 'gate', 'consul'],
  node: ['', 'n', 'n1', 'n2', 'dc1-1'],
  agent: ['', 'dc1-1'],
  key: ['', 'a', 'a/', 'a/x', 'b/'],
  session: ['', 'n1'],
  query: ['', 'web-q'],
  event: ['', 'deploy'],
}
const plain = ['acl', 'keyring', 'mesh', 'operator', 'peering']

/** Rules about what there is, none twice. */
function randomRules(pick: <T>(all: readonly T[]) => T): Rule[] {
  const rules = new Map<string, Rule>()
  const levels = ['read', 'read', 'write', 'deny'] as const
  for (let i = pick([1, 2, 3, 4, 5, 6]); i > 0; i -= 1) {
    const resource = pick([...Object.keys(names), 'service', 'service', 'node', 'node', 'plain'])
    if (resource === 'plain') {
      const one = pick(plain)
      rules.set(one, { resource: one, level: pick(levels) })
      continue
    }
    const rule: Rule = { resource, name: pick(names[resource]!), prefix: pick([true, true, false]), level: pick(levels) }
    if (resource === 'service' && pick([true, false])) rule.intentions = pick(levels)
    rules.set(`${resource} ${rule.prefix} ${rule.name}`, rule)
  }
  return [...rules.values()]
}

t.setTimeout(300_000)

t.test('each endpoint needs the permission that a real Consul wants', { skip: !consulBin && 'set CONSUL_BIN' }, async t => {
  const consul = await ConsulProcess.start('dc1', { token: root })
  t.teardown(() => consul.stop())
  const agent = await agentWithHttp({ nodeName: 'dc1-1', acl: { tokens: { initialManagement: root } } })
  t.teardown(() => agent.close())
  const ask =
    (port: number): Cluster['ask'] =>
    (method, path, body, token) =>
      call(port, path, { method, body, headers: token === '' ? {} : { 'X-Consul-Token': token } })
  let count = 0
  /** Both make their tokens over the API. */
  const cluster = (port: number): Cluster => ({
    ask: ask(port),
    async token(Rules) {
      const Name = `p${(count += 1)}`
      const written = await ask(port)('PUT', '/v1/acl/policy', { Name, Rules }, root)
      const made = await ask(port)('PUT', '/v1/acl/token', { Policies: [{ Name }] }, root)
      if (written.status !== 200 || made.status !== 200) throw new Error(`${written.text} ${made.text} for ${Rules}`)
      return (made.json as { SecretID: string }).SecretID
    },
  })
  const clusters = [cluster(consul.ports.http), cluster(agent.server.port)]
  const ids = await Promise.all(clusters.map(fill))
  const answersOf = async (cluster: Cluster, own: Ids, { method = 'GET', path, body, small, right }: AclCase) => {
    const at = path.replaceAll(/\{(\w+)\}/g, (_all, name: string) => own[name]!)
    const answers: Record<string, unknown> = {}
    for (const [name, token] of [
      ['none', ''],
      ['small', await cluster.token(small)],
      ['right', await cluster.token(right)],
    ] as const) {
      answers[name] = essence(await cluster.ask(method, at, body, token))
    }
    return answers
  }
  const seed = Number(process.env['ISTHMUS_SEED'] ?? Date.now() % 1_000_000)
  const random = seeded(seed)
  const pick = <T>(all: readonly T[]): T => all[Math.floor(random() * all.length)]!
  const reads = cases.filter(each => (each.method ?? 'GET') === 'GET' && !late.has(each.path) && !each.differs && !each.isRemembered)
  const differences: string[] = []
  for (let i = 0; i < policies; i += 1) {
    const rules = randomRules(pick)
    const [theirs, ours] = await Promise.all(clusters.map(each => each.token(textOf(rules))))
    for (let j = 0; j < requestsOfEach; j += 1) {
      const { path } = pick(reads)
      const answers = await Promise.all(
        clusters.map(async (each, at) => {
          const own = path.replaceAll(/\{(\w+)\}/g, (_all, name: string) => ids[at]![name]!)
          return JSON.stringify(essence(await each.ask('GET', own, undefined, at === 0 ? theirs! : ours!)))
        }),
      )
      if (answers[0] !== answers[1]) differences.push(`${path}: Consul ${answers[0]}, isthmus ${answers[1]} with\n${textOf(rules)}`)
    }
  }
  t.same(differences, [], `${policies * requestsOfEach} reads with random policies, ISTHMUS_SEED=${seed}`)
  for (const each of cases) {
    if (late.has(each.path)) {
      await until(`${each.path} of Consul`, async () => (await clusters[0]!.ask('GET', each.path, undefined, root)).status === 200)
    }
    const [theirs, ours] = (await Promise.all(clusters.map((cluster, i) => answersOf(cluster, ids[i]!, each)))) as [
      Record<string, unknown>,
      Record<string, unknown>,
    ]
    for (const at of each.differs?.at ?? []) {
      // It counts by then if the machine is slow.
      if (!each.path.endsWith('/catalog-overview'))
        t.not(JSON.stringify(ours[at]), JSON.stringify(theirs[at]), `${each.path}: ${each.differs!.why}`)
      delete ours[at]
      delete theirs[at]
    }
    t.same(ours, theirs, `${each.method ?? 'GET'} ${each.path}`)
  }
})
