// `check` and `why` call nothing healthy that they do not know to be, and report what only running proxies know.
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import t from 'tap'
import { InternalClient } from '../../../src/api-client/internal-client.ts'
import { internalApi } from '../../../src/wire/proxies/internal-api.ts'
import { file, listen, startAdviceScene, type Cluster } from '../../support/scenes/advice-scene.ts'
import { freePorts } from '../../support/free-ports.ts'
import { issue } from '../../support/partner-pki.ts'
import { until } from '../../support/processes.ts'
import { namesHeaders } from '../../../src/wire/snapshots/name-subscriptions.ts'
import { names } from '../../../src/mesh/snapshot/resource-names.ts'
import { onlyDeep } from '../../support/deep.ts'
import { wanBindKey } from '../../../src/mesh/catalog/single-host.ts'

t.setTimeout(900_000)
// A call can reach its app after its case has ended, so these are closed last. The sidecar would wait for the hung app to close its end.
const appSockets: Socket[] = []
t.teardown(() => appSockets.forEach(each => each.destroy()))
const { west, east, appPort, gateway, guestCall } = await startAdviceScene(t, ({ url }, response) => {
  if (url === '/') return void response.end()
  response.setHeader('content-type', 'text/event-stream')
  setTimeout(() => response.end('data: last\n\n'), 600)
})

const reported = (cluster: Cluster, pattern: RegExp, is = true) =>
  until(`top shows ${pattern}: ${is}`, async () => pattern.test(await cluster.run('top --once')) === is, undefined, 500)

await t.test('an app without a health check is labelled so', async t => {
  await west.api('PUT', 'agent/check/register', { Name: 'up', ServiceID: 'files', TTL: '1h', Status: 'passing' })
  const text = await west.run('check')
  t.match(text, /ok +api for web@east .* no health check/, 'for a peer')
  t.match(text, /ok +api for billing@acme .* no health check/, 'for a guest')
  t.match(text, /ok +files for web@east .* healthy instance/, 'a checked app is healthy')
})

await t.test('an event stream is not slow', async t => {
  await west.write('service-defaults', 'events', { Protocol: 'http' })
  await west.register('events', appPort)
  await west.proxy('events-sidecar-proxy')
  await west.run('share events --with billing@acme')
  await until('a stream begins', async () => (await guestCall('events', '/events')).status === 200)
  await until('it is counted', async () => (await west.api('GET', 'isthmus/traffic?name=events')).Services[0].P99Ms > 500)
  t.notMatch(await west.run('check'), /events is slow/)
})

await t.test('why knows a caller that calls by name', async t => {
  await east.register('shop', appPort)
  t.match(await east.run('why shop api@west'), /unreachable: .* has no upstream/, 'without a proxy port, it needs an upstream')
  await east.proxy('shop-sidecar-proxy', { httpProxy: { host: '127.0.0.1', port: 0 } })
  t.match(await east.run('why shop api@west'), /ok upstream .* by name/, 'with one, it does not')
})

await t.test('the refusal of a registered guest is a warning', async t => {
  const ca = issue('ca', { isCa: true })
  await west.run(`guest update acme --ca @${file(ca.cert)} --caller batch=batch.acme.example`)
  const expired = { names: ['batch.acme.example'], notAfterMs: Date.now() - 60_000 }
  await guestCall('api', '/', issue('batch', expired))
  await reported(west, /acme were refused/)
  t.notMatch(await west.run('check'), /warning +Clients/, 'a self-signed certificate causes no warning')
  await guestCall('api', '/', issue('batch', { ...expired, issuer: ca }))
  await reported(west, /registered caller/)
  t.match(await west.run('check'), /warning +Clients of the guest acme .* expired/, "one from the guest's CA does")
})

await t.test('TCP calls that fail after a half-close are reported', async t => {
  const apps = { hung: createServer({ allowHalfOpen: true }), denying: createServer(), sink: createServer() }
  const free = await freePorts(3)
  for (const [name, app] of Object.entries(apps)) {
    await west.register(
      name,
      await listen(
        app.on('connection', socket => {
          socket.on('error', () => {}).resume()
          appSockets.push(socket)
        }),
      ),
    )
    await west.proxy(`${name}-sidecar-proxy`)
    await west.run(`share ${name} --with ${name === 'denying' ? 'other' : 'feed'}@east`)
  }
  await until('all are imported', async () => (await east.api('GET', 'health/connect/sink?peer=west&passing')).length > 0)
  await east.register(
    'feed',
    appPort,
    Object.keys(apps).map((DestinationName, i) => ({ DestinationName, DestinationPeer: 'west', LocalBindPort: free[i] })),
  )
  await east.proxy('feed-sidecar-proxy')
  const timer = setInterval(
    () =>
      free.forEach(port =>
        connect(port, '127.0.0.1')
          .on('error', () => {})
          .end('x')
          .resume()
          .unref(),
      ),
    1000,
  )
  t.teardown(() => clearInterval(timer))
  await reported(east, /feed to hung@west get no response/)
  await reported(west, /feed@east to denying are denied/)
  t.notMatch(await east.run('check'), /feed to sink/, 'an app that only receives is not reported')
  t.match(await east.run('why feed hung@west'), /recently: .* get no response/, 'why shows it without --live')
})

await t.test('a key source that fails is reported until it works', async t => {
  const Filename = file('{"keys":[]}')
  await west.write('jwt-provider', 'idp', { Issuer: 'idp', Audiences: ['files'], JSONWebKeySet: { Local: { Filename } } })
  await west.write('service-intentions', 'files', { JWT: { Providers: [{ Name: 'idp' }] }, Sources: [{ Name: 'ops', Action: 'allow' }] })
  rmSync(Filename)
  t.ok(await reported(west, /files has failed to read the keys of the jwt-provider idp/), 'it is reported')
  writeFileSync(Filename, '{"keys":[]}')
  t.ok(await reported(west, /jwt-provider idp/, false), 'the problem ends')
})

await t.test('check reports an intention for a missing partition, and so does the creation of that partition', async t => {
  await west.write('service-intentions', 'ops', { Sources: [{ Name: 'web', Partition: 'team', Action: 'allow' }] })
  await reported(west, /no partition team, but .* service-intentions\/ops/)
  t.match(await west.run('partition create --name team'), /in default already give access/)
})

await t.test('deleting a denial does not warn of the connections of an Envoy', async t => {
  await west.register('legacy', appPort)
  const headers = namesHeaders([names.allCallable])
  const stream = new InternalClient(west.agent.address).stream(
    internalApi.snapshot('legacy-sidecar-proxy'),
    answer => answer.on('error', () => {}).resume(),
    () => {},
    headers,
  )
  t.teardown(() => void stream.destroy())
  await once(stream, 'response')
  t.match(await west.run('intention create --deny ops legacy'), /restart that Envoy/, 'creating it does')
  t.notMatch(await west.run('intention delete ops legacy'), /restart that Envoy/, 'deleting it does not')
})

await t.test('lost reverse sessions are reported', { skip: onlyDeep }, async t => {
  const [Port] = await freePorts(1)
  const TaggedAddresses = { wan: { Address: '127.0.0.2', Port } }
  await east.api('PUT', 'agent/service/register', {
    Kind: 'mesh-gateway',
    Name: 'gateway',
    Address: '127.0.0.1',
    Port,
    TaggedAddresses,
    Proxy: { Config: { [wanBindKey]: '127.0.0.1' } },
  })
  const behindNat = await east.proxy('gateway')
  await east.run('share web --with ops@west')
  await until('calls use reverse sessions', async () => (await west.run('peering list')).includes('out reverse'))
  for (const cluster of [east, west]) await reported(cluster, /need reverse sessions/, false)
  await behindNat.close()
  await reported(west, /need reverse sessions/)
  t.match(await west.run('why ops http://web.virtual.east.consul'), /recently: Calls to east need reverse sessions/)
})

await t.test('a lost agent has one line', async t => {
  for (const name of ['a', 'b', 'c'])
    await west.api('PUT', 'catalog/register', {
      Node: 'gone',
      Address: '127.0.0.1',
      Service: { Kind: 'connect-proxy', Service: `${name}-proxy`, Port: appPort, Proxy: { DestinationServiceName: name } },
      Check: { CheckID: 'serfHealth', Name: 'agent', Status: 'critical' },
    })
  await reported(west, /sidecar of c still runs/)
  t.equal((await west.run('check')).match(/agent on gone/g)?.length, 1)
})

await t.test('a gateway that is connected but does not answer fails check', async t => {
  await gateway.close()
  const stream = new InternalClient(west.agent.address).stream(
    internalApi.snapshot('gateway'),
    answer => answer.on('error', () => {}).resume(),
    () => {},
  )
  t.teardown(() => void stream.destroy())
  await reported(west, /does not answer the servers/)
  const text = await west.run('check')
  t.match(text, /failed +The gateway gateway on west/, 'the gateway is named')
  t.notMatch(text, /has a gateway/, 'no share is called healthy')
})
