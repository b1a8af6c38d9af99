// A route's retries do what it says, in every protocol. The proxy and its servers are real.
import t, { type Test } from 'tap'
import { protocols, startProtocolScene, type Behaviour, type Protocol } from '../../support/scenes/protocol-scene.ts'
import { until } from '../../support/scenes/proxy-scene.ts'

const failover = { Kind: 'service-resolver', Name: 'api', Failover: { '*': { Targets: [{ Service: 'backup' }] } } }

/** Starts three instances of `api` and one of `backup`. Each key of `routes` is a path, and its value that route's destination. */
async function start(t: Test, protocol: Protocol, routes: Record<string, object>, ...entries: object[]) {
  const Routes = Object.entries(routes).map(([PathExact, Destination]) => ({ Match: { HTTP: { PathExact } }, Destination }))
  const scene = await startProtocolScene(t, protocol, [{ Kind: 'service-router', Name: 'api', Routes }, ...entries], { others: ['backup'] })
  /** Sends a POST whose attempts meet these behaviours in turn. Returns its status, and the servers that its attempts have reached. */
  const post = async (path: string, behaviours: Behaviour[], body = 'order') => {
    const reached: number[] = []
    scene.servers.forEach((server, at) => (server.behave = () => behaviours[reached.push(at) - 1] ?? 200))
    return { status: (await scene.ask(path, {}, body)).status, reached }
  }
  return { ...scene, post }
}

for (const protocol of protocols) {
  const unavailable = protocol === 'grpc' ? { RetryOn: ['unavailable'] } : { RetryOnStatusCodes: [503] }

  t.test(`${protocol}: a POST is repeated only for a condition that its route names`, async t => {
    const { post, servers } = await start(t, protocol, {
      '/listed': unavailable,
      '/reset': { RetryOn: ['reset'] },
      '/unnamed': { NumRetries: 3, RetryOn: ['connect-failure', 'refused-stream'] },
    })
    const listed = await post('/listed', [503])
    t.equal(listed.status, 200, 'a listed status is retried')
    await until(() => servers[listed.reached[1]!]!.seen.at(-1)!.body === 'order')
    t.equal((await post('/reset', ['break'])).status, 200, 'so is a reset, with that condition')
    t.equal((await post('/listed', ['break'])).reached.length, 1, 'a listed status does not cover a reset')
    t.equal((await post('/unnamed', ['break'])).reached.length, 1, 'nor do the conditions for unsent requests')
    t.equal((await post('/unnamed', [503])).reached.length, 1, 'which cover no status either')
  })

  t.test(`${protocol}: a retry prefers an untried instance, then the next target, and last a tried instance`, async t => {
    const { post } = await start(t, protocol, { '/': { ...unavailable, NumRetries: 4 } }, failover)
    const { status, reached } = await post('/', [503, 503, 503, 503])
    t.strictSame(new Set(reached.slice(0, 3)), new Set([0, 1, 2]), 'each instance gets one attempt')
    t.strictSame(reached.slice(3), [3, 3], 'the backup gets the others')
    t.equal(status, 200, 'the last one succeeds')
  })

  t.test(`${protocol}: PerTryTimeout limits each attempt`, async t => {
    const PerTryTimeout = '1s'
    const limits = { PerTryTimeout, RequestTimeout: '1h' }
    const { post } = await start(t, protocol, { '/named': { ...limits, RetryOn: ['gateway-error'] }, '/unnamed': limits })
    t.equal((await post('/named', ['silence'])).status, 200, 'a POST is repeated for a condition that covers timeouts')
    const { status, reached } = await post('/unnamed', ['silence'])
    t.strictSame([status, reached.length], [protocol === 'grpc' ? 503 : 504, 1], 'and otherwise fails')
  })
}

t.test('a body that is no longer buffered is not repeated', async t => {
  const { servers, ask } = await start(t, 'http', { '/': { RetryOnStatusCodes: [503] } })
  for (const server of servers) server.behave = () => 503
  await ask('/', {}, 'x'.repeat(70_000)).catch(String)
  t.equal(servers.flatMap(({ seen }) => seen).length, 1, 'one server gets the request')
})

t.test('a retry stays at its target after a quota has refused it', async t => {
  const { post } = await start(t, 'http', { '/': { RetryOnStatusCodes: [429], NumRetries: 5 } }, failover)
  const { reached } = await post('/', [429, 429, 429, 429, 429])
  t.strictSame([reached.length, reached.includes(3)], [6, false], 'the backup gets none of the six attempts')
})
