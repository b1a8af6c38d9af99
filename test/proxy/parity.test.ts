// Every setting for upstreams does the same for http, http2 and grpc: one table, and each row is tried over each protocol.
import t, { type Test } from 'tap'
import { protocols, startProtocolScene, type Protocol, type ProtocolScene } from '../support/scenes/protocol-scene.ts'
import { until } from '../support/scenes/proxy-scene.ts'
import { holdTimers } from '../support/timers.ts'

interface Row {
  /** Config entries, of which those of the route may depend on the protocol. */
  entries: object[] | ((protocol: Protocol) => object[])
  /** Of the registered upstream. */
  config?: Record<string, unknown>
  others?: string[]
  check: (t: Test, scene: ProtocolScene, protocol: Protocol) => Promise<void>
}

const resolver = (more: object) => ({ Kind: 'service-resolver', Name: 'api', ...more })
const router = (Destination: object, HTTP: object = { PathPrefix: '/' }) => ({
  Kind: 'service-router',
  Name: 'api',
  Routes: [{ Match: { HTTP }, Destination }],
})
const hashed = (...HashPolicies: object[]) => resolver({ LoadBalancer: { Policy: 'maglev', HashPolicies } })
const defaults = (Defaults: object) => ({ Kind: 'service-defaults', Name: 'web', UpstreamConfig: { Defaults } })
/** What a route calls a 503: gRPC has statuses of its own. */
const unavailable = (protocol: Protocol) => (protocol === 'grpc' ? { RetryOn: ['unavailable'] } : { RetryOnStatusCodes: [503] })
/** What a time-out is answered with: gRPC has the same status for it as for a server that is not there. */
const timedOut = (protocol: Protocol) => (protocol === 'grpc' ? 503 : 504)
const bodies = (answers: { body: string }[]) => new Set(answers.map(({ body }) => body)).size
const statuses = (answers: { status: number }[]) => answers.map(({ status }) => status)
const total = ({ servers }: ProtocolScene) => servers.reduce((sum, { seen }) => sum + seen.length, 0)

const rows: Record<string, Row> = {
  'LoadBalancer.HashPolicies: header': {
    entries: [hashed({ Field: 'header', FieldValue: 'x-user' })],
    check: async (t, { askAll }) => {
      t.equal(bodies(await askAll(12, '/', { 'x-user': 'ada' })), 1)
      const users = Array.from({ length: 12 }, (_, i) => askAll(1, '/', { 'x-user': `u${i}` }))
      t.ok(bodies((await Promise.all(users)).flat()) > 1, 'users are spread')
    },
  },
  'LoadBalancer.HashPolicies: cookie that the proxy sets': {
    entries: [hashed({ Field: 'cookie', FieldValue: 'sid', CookieConfig: { TTL: '30s' } })],
    check: async (t, { ask }) => {
      for (let i = 0; i < 6; i += 1) {
        const { headers, body } = await ask()
        const [cookie] = headers['set-cookie'] ?? []
        t.match(cookie, /^sid=[0-9a-f]{16}; Max-Age=30; HttpOnly$/)
        t.match(await ask('/', { cookie: cookie!.split(';')[0]! }), { body, headers: { 'set-cookie': undefined } })
      }
    },
  },
  'LoadBalancer.HashPolicies: query parameter, and the address of the caller': {
    entries: [hashed({ Field: 'query_parameter', FieldValue: 'u' }, { SourceIP: true })],
    check: async (t, { askAll }) => {
      t.equal(bodies(await askAll(9, '/?u=1')), 1)
      t.equal(bodies(await askAll(9, '/')), 1)
    },
  },
  'a hash that leads to a server which cannot be reached': {
    entries: [hashed({ Field: 'header', FieldValue: 'x-user' })],
    check: async (t, { ask, servers }, protocol) => {
      servers[0]!.stop()
      for (let i = 0; i < 12; i += 1) t.equal((await ask('/', { 'x-user': `u${i}` })).status, 200)
      for (const each of servers.slice(1)) each.stop()
      // None waits for a timeout.
      const release = holdTimers(t, 2000)
      for (let i = 0; i < 4; i += 1) t.equal((await ask('/', { 'x-user': `u${i}` })).status, 503, protocol)
      release()
    },
  },
  'LoadBalancer.Policy: least_request': {
    entries: [resolver({ LoadBalancer: { Policy: 'least_request', LeastRequestConfig: { ChoiceCount: 10 } } })],
    check: async (t, { ask, askAll, servers }) => {
      const [slow] = servers
      slow!.behave = () => 'silence'
      const isBusy = until(() => slow!.seen.length > 0)
      for (let i = 0; i < 100 && slow!.seen.length === 0; i += 1) await Promise.race([ask(), isBusy])
      t.same(new Set(statuses(await askAll(12))), new Set([200]))
      t.equal(slow!.seen.length, 1, 'it has one request under way, the others none')
    },
  },
  'RequestTimeout of a service-resolver': {
    entries: [resolver({ RequestTimeout: '300ms' })],
    check: async (t, { ask, servers }, protocol) => {
      for (const each of servers) each.behave = path => (path === '/slow' ? 'silence' : 200)
      t.equal((await ask('/slow')).status, timedOut(protocol))
      t.equal((await ask('/')).status, 200)
    },
  },
  'Failover of a service-resolver': {
    entries: [
      resolver({ Subsets: { none: { Filter: 'Service.Meta.v == 9' } }, DefaultSubset: 'none', Failover: { '*': { Service: 'other' } } }),
    ],
    others: ['other'],
    check: async (t, { askAll, servers }) => {
      t.same(new Set((await askAll(4)).map(({ body }) => body)), new Set([String(servers[3]!.port)]))
    },
  },
  'Redirect of a service-resolver': {
    entries: [resolver({ Redirect: { Service: 'other' } })],
    others: ['other'],
    check: async (t, { ask, servers }) => {
      t.match(await ask(), { status: 200, body: String(servers[3]!.port) })
    },
  },
  'PrefixRewrite and headers of a service-router': {
    entries: [
      router(
        {
          PrefixRewrite: '/new/',
          RequestHeaders: { Set: { 'x-set': 'r' }, Remove: ['x-gone'] },
          ResponseHeaders: { Add: { 'x-by': 'route' } },
        },
        { PathPrefix: '/old/', Header: [{ Name: 'x-v', Exact: '2' }] },
      ),
    ],
    check: async (t, { ask, servers }) => {
      t.match(await ask('/old/a', { 'x-v': '2', 'x-gone': '1' }), { status: 200, headers: { 'x-by': 'route' } })
      const [request] = servers.flatMap(({ seen }) => seen)
      t.match(request, { path: '/new/a', headers: { 'x-set': 'r', 'x-gone': undefined } })
      t.match(await ask('/old/a'), { status: 200, headers: { 'x-by': undefined } })
    },
  },
  'RequestTimeout of a service-router': {
    entries: [router({ RequestTimeout: '300ms' })],
    check: async (t, { ask, servers }, protocol) => {
      for (const each of servers) each.behave = () => 'silence'
      t.equal((await ask()).status, timedOut(protocol))
    },
  },
  'IdleTimeout of a service-router': {
    entries: [router({ RequestTimeout: '60s', IdleTimeout: '300ms' })],
    check: async (t, { ask, servers }, protocol) => {
      for (const each of servers) each.behave = path => (path === '/silent' ? 'silence' : 200)
      t.equal((await ask('/silent')).status, timedOut(protocol))
      t.equal((await ask('/')).status, 200)
    },
  },
  'NumRetries of a service-router': {
    entries: protocol => [router({ NumRetries: 2, ...unavailable(protocol) })],
    check: async (t, scene) => {
      let calls = 0
      for (const each of scene.servers) each.behave = path => (path === '/never' || ++calls % 3 !== 0 ? 503 : 200)
      t.same(statuses(await scene.askAll(3)), [200, 200, 200])
      t.equal(total(scene), 9)
      t.equal((await scene.ask('/never')).status, 503)
      t.equal(total(scene), 12, 'three attempts and no more')
      t.equal(await scene.metric('retries_total', 'outcome="ok"'), 3)
    },
  },
  'PassiveHealthCheck of the upstream': {
    entries: [defaults({ PassiveHealthCheck: { MaxFailures: 3 } })],
    check: async (t, { askAll, servers, metric }) => {
      servers[0]!.behave = () => 500
      const answers = statuses(await askAll(30))
      t.equal(answers.filter(status => status === 500).length, 3)
      t.equal(await metric('ejections_total', 'cause="responses"'), 1)
    },
  },
  'Limits.MaxConcurrentRequests of the upstream': {
    entries: [defaults({ Limits: { MaxConcurrentRequests: 2 } })],
    check: async (t, scene) => {
      for (const each of scene.servers) each.behave = () => 'silence'
      for (let i = 0; i < 2; i += 1) void scene.ask().catch(() => {})
      await until(() => total(scene) === 2)
      t.equal((await scene.ask()).status, 503)
      t.equal(await scene.metric('overflow_total', 'limit="requests"'), 1)
    },
  },
  'Limits.MaxPendingRequests of the upstream': {
    entries: [defaults({ Limits: { MaxPendingRequests: 0 } })],
    check: async (t, scene) => {
      t.equal((await scene.ask()).status, 503, 'there is no connection yet, and none may be waited for')
      t.equal(await scene.metric('overflow_total', 'limit="pending"'), 1)
    },
  },
  'Limits.MaxConnections of the upstream': {
    entries: [defaults({ Limits: { MaxConnections: 0 } })],
    check: async (t, scene) => {
      t.equal((await scene.ask()).status, 503)
      t.equal(await scene.metric('overflow_total', 'limit="connections"'), 1)
    },
  },
  'a connection that breaks before the answer': {
    entries: [],
    check: async (t, scene, protocol) => {
      scene.servers[0]!.behave = () => 'break'
      const answers = statuses(await scene.askAll(9))
      // A call of gRPC may have been processed: only what was idempotent is sent again.
      if (protocol === 'grpc') t.ok(answers.includes(503))
      else t.same(new Set(answers), new Set([200]))
    },
  },
}

for (const protocol of protocols) {
  t.test(protocol, async t => {
    for (const [name, { entries, config, others, check }] of Object.entries(rows)) {
      await t.test(name, async t => {
        const scene = await startProtocolScene(t, protocol, typeof entries === 'function' ? entries(protocol) : entries, {
          ...(config && { config }),
          ...(others && { others }),
        })
        await check(t, scene, protocol)
      })
    }
  })
}
