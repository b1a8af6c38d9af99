// The order in which a stream of xDS is sent its resources.
import t from 'tap'
import { Exchange, exchangeLimits, type Resources } from '../../src/agent/apis/xds/exchange.ts'
import { resourceTypes, type ResourceType } from '../../src/mesh/envoy/forms.ts'
import type { DiscoveryRequest } from '../../src/wire/envoy/discovery.ts'
import { FakeClock } from '../support/fake-clock.ts'

/** Each resource is `NAME@VERSION`. */
function resources(given: Partial<Record<ResourceType, string[]>>): Resources {
  const versioned = (text: string) => [text.split('@')[0]!, { name: text.split('@')[0]!, version: text, bytes: new Uint8Array() }] as const
  return Object.fromEntries(Object.keys(resourceTypes).map(type => [type, new Map(given[type as ResourceType]?.map(versioned))])) as never
}

function scene(isDelta: boolean) {
  const clock = new FakeClock()
  const nonces = new Map<string, string>()
  const client = { lines: [] as string[], reads: true }
  const exchange = new Exchange({
    isDelta,
    clock,
    onAnswer: () => {},
    noRoutes: name => ({ name, version: `${name}@none`, bytes: new Uint8Array() }),
    noEndpoints: name => ({ name, version: `${name}@none`, bytes: new Uint8Array() }),
    send({ typeName, nonce, resources: sent, removed }) {
      nonces.set(typeName, nonce)
      client.lines.push([...sent.map(each => each.version), ...(isDelta ? removed.map(name => `-${name}`) : [])].join(' '))
      return client.reads
    },
  })
  const ask = (type: ResourceType, more: Partial<DiscoveryRequest> = {}) =>
    exchange.receive({
      typeName: resourceTypes[type],
      nonce: '',
      error: undefined,
      node: undefined,
      names: [],
      dropped: [],
      held: {},
      ...more,
    })
  const accept = (type: ResourceType, names: string[] = []) => ask(type, { nonce: nonces.get(resourceTypes[type])!, names })
  return { exchange, clock, client, ask, accept, sent: () => client.lines.splice(0) }
}

const first = { cluster: ['a@1'], endpoints: ['a@e1'], routes: ['r@1'] }
const second = { cluster: ['b@1'], endpoints: ['b@e1'], routes: ['r@2'] }

for (const isDelta of [true, false]) {
  t.test(`${isDelta ? 'delta' : 'whole states'}: a route waits for its cluster, and the old cluster for the route`, async t => {
    const { exchange, ask, accept, sent } = scene(isDelta)
    exchange.update(resources(first))
    ask('cluster')
    ask('endpoints', { names: ['a'] })
    ask('routes', { names: ['r'] })
    t.same(sent(), ['a@1', 'a@e1'])
    accept('cluster')
    t.same(sent(), ['r@1'])
    exchange.update(resources(second))
    accept('endpoints', isDelta ? ['b'] : ['a', 'b'])
    t.same(sent(), [isDelta ? 'b@1' : 'a@1 b@1', 'b@e1'])
    accept('cluster')
    t.same(sent(), ['r@2'])
    accept('routes', isDelta ? [] : ['r'])
    t.same(sent(), [isDelta ? '-a' : 'b@1'])
  })
}

t.test('a client that returns gets what differs, and a changed cluster its endpoints again', async t => {
  const { exchange, ask, sent } = scene(true)
  ask('cluster', { held: { a: 'a@0' } })
  ask('endpoints', { names: ['a'], held: { a: 'a@e1' } })
  ask('secret', { names: ['s'], held: { s: 's@1' } })
  exchange.update(resources({ ...first, secret: ['s@1'] }))
  t.same(sent(), ['a@1', 'a@e1'])
})

t.test('routes wait for an answer only so long, and a client that does not read gets only the latest', async t => {
  const { exchange, clock, client, ask, sent } = scene(true)
  ask('cluster')
  ask('routes', { names: ['r'] })
  exchange.update(resources(first))
  client.reads = false
  await clock.advance(exchangeLimits.warmingMs + 1)
  t.same(sent(), ['a@1', 'r@1'])
  for (let i = 2; i < 10; i++) exchange.update(resources({ ...first, routes: [`r@${i}`] }))
  exchange.resume()
  t.same(sent(), ['r@9'])
  const names = Array.from({ length: 2 * exchangeLimits.names + 1 }, (_, i) => String(i))
  t.throws(() => ask('endpoints', { names }), /may ask for/)
})

t.test('while a cluster warms slowly, only intentions go ahead of it', async t => {
  const { exchange, clock, ask, accept, sent } = scene(true)
  ask('cluster')
  ask('routes', { names: ['r', 'inbound'] })
  const all = resources({ ...first, routes: ['r@1', 'inbound@1'] })
  all.routes.get('inbound')!.hasRules = true
  exchange.update(all)
  await clock.advance(exchangeLimits.stepMs + 1)
  t.same(sent(), ['a@1', 'inbound@1'])
  accept('cluster')
  t.same(sent(), ['r@1'])
})

t.test('a cluster stays for as long as a replaced listener may use it', async t => {
  const { exchange, clock, ask, accept, sent } = scene(true)
  ask('cluster', { held: { a: 'a@1' } })
  ask('listener', { held: { l: 'l@1' } })
  exchange.update(resources({ listener: ['l@2'] }))
  accept('cluster')
  accept('listener')
  await clock.advance(exchangeLimits.drainMs - 1)
  t.same(sent(), ['', 'l@2'])
  await clock.advance(2)
  t.same(sent(), ['-a'])
})

t.test('a client that returns while it warms a cluster that is gone gets an answer for that, and routes after its clusters', async t => {
  const { exchange, ask, accept, sent } = scene(true)
  ask('endpoints', { names: ['gone'] })
  ask('routes', { names: ['r'] })
  exchange.update(resources(first))
  t.same(sent(), ['gone@none'])
  ask('cluster')
  accept('cluster')
  t.same(sent(), ['a@1', 'r@1'])
})
