// DNS on a host without a server: the same answers, kept up to date by one call, and an outage of all servers.
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { createLogger } from '../../../../src/lib/log.ts'
import * as fc from '../../../support/fast-check.ts'
import { eventually } from '../../../support/until.ts'
import { ownNow } from '../../../support/own-time.ts'
import { askUdp, dig, digQuery } from '../../mesh/dns/client.ts'
import { imported, startScene, type DnsScene } from '../../mesh/dns/golden-catalog.ts'
import { startRecursor } from '../../mesh/dns/recursor.ts'
import { serverCalls, startClient } from '../dns-scene.ts'
import { checkSpeed } from '../../../support/speed.ts'
import { holdTimers } from '../../../support/timers.ts'

const runs = process.env['ISTHMUS_DEEP'] === '1' ? 200 : 5

async function serverScene(t: Test, flags: Record<string, unknown> = {}): Promise<DnsScene> {
  const scene = await startScene('dc1', flags)
  t.teardown(() => scene.close())
  return scene
}

const register = ({ catalog }: DnsScene, service: string, i: number, more: { status?: string; address?: string } = {}) =>
  catalog.register({
    node: `n${i}`,
    address: `10.9.0.${i}`,
    service: { id: service, service, address: more.address ?? `10.0.0.${i}`, port: 8000 + i, tags: [`t${i}`] },
    checks: [{ checkId: `c-${service}`, name: 'c', serviceId: service, status: more.status ?? 'passing' }],
  })

const addresses = async (port: number, name: string) => (await dig(port, name, 'A')).answer.map(line => line.split(' ')[3])

void t.test('a change of health reaches the answers at once, and cached names cost no calls', async t => {
  // No periodic refresh brings the changes.
  holdTimers(t, 1000)
  const scene = await serverScene(t)
  for (let i = 1; i <= 2; i++) await register(scene, 'web', i)
  const { dns, link } = await startClient(t, scene)
  t.same(await addresses(dns.port, 'web.service.consul'), ['10.0.0.1', '10.0.0.2'])
  const before = link.made.length
  for (let i = 0; i < 200; i++) await askUdp(dns.port, digQuery('web.service.consul', 'A'))
  t.equal(link.made.length, before)
  const took: number[] = []
  for (let i = 0; i < 20; i++) {
    const status = i % 2 === 0 ? 'critical' : 'passing'
    const began = ownNow()
    await register(scene, 'web', 2, { status })
    await eventually(async () => (await addresses(dns.port, 'web.service.consul')).length === (status === 'critical' ? 1 : 2))
    took.push(ownNow() - began)
  }
  checkSpeed(t, 'the slowest change', Math.max(...took), 100)
  t.same(await addresses(dns.port, 'late.service.consul'), [])
  await register(scene, 'late', 3)
  await eventually(async () => (await addresses(dns.port, 'late.service.consul')).length === 1)
})

void t.test('after every change of the catalog, the answers are those of the server', async t => {
  const scene = await serverScene(t)
  const { dns, link, names } = await startClient(t, scene)
  const subjects = [
    'a.service',
    'b.service',
    't1.a.service',
    'n1.node',
    'n2.node',
    'a.connect',
    'a.service.east.peer',
    'n1.node.dc1',
    '0a000001.addr',
  ]
  const questions = subjects.flatMap(name => ['A', 'SRV', 'TXT'].map(type => [`${name}.consul`, type] as const))
  const service = fc.constantFrom('a', 'b')
  const instance = fc.integer({ min: 1, max: 4 })
  const change = fc.oneof(
    fc.record({ what: fc.constant('register' as const), service, instance, status: fc.constantFrom('passing', 'warning', 'critical') }),
    fc.record({ what: fc.constant('deregister' as const), service, instance }),
    fc.record({ what: fc.constant('node gone' as const), instance }),
    fc.record({ what: fc.constant('imported' as const), instance }),
    fc.record({ what: fc.constant('another server' as const) }),
  )
  const apply = async (each: typeof change extends fc.Arbitrary<infer T> ? T : never) => {
    if (each.what === 'register') await register(scene, each.service, each.instance, each)
    else if (each.what === 'deregister') await scene.catalog.deregister({ node: `n${each.instance}`, serviceId: each.service })
    else if (each.what === 'node gone') await scene.catalog.deregister({ node: `n${each.instance}` })
    else if (each.what === 'imported') {
      await scene.catalog.replaceImported('east', 'a', [imported('a', `10.20.0.${each.instance}`, 70)], 1)
    } else {
      link.cut()
      link.connect(serverCalls(t, scene))
    }
  }
  const differing = async () => {
    for (const [name, type] of questions) {
      const [ours, theirs] = await Promise.all([dig(dns.port, name, type, ['+tcp']), dig(scene.dns.port, name, type, ['+tcp'])])
      if (!isDeepStrictEqual(ours, theirs)) return { name, type, ours, theirs }
    }
    return undefined
  }
  await fc.assert(
    fc.asyncProperty(fc.array(change, { minLength: 1, maxLength: 8 }), async changes => {
      for (const each of changes) await apply(each)
      const took = await eventually(async () => names.updates.ageMs === 0 && (await differing()) === undefined)
      if (took > 5000) t.fail(`${took} ms after ${JSON.stringify(changes)}`)
    }),
    { numRuns: runs },
  )
  t.pass(`${runs} runs`)
})

void t.test('instances take turns as on a server', async t => {
  const scene = await serverScene(t)
  for (let i = 1; i <= 4; i++) await register(scene, 'web', i)
  const { dns } = await startClient(t, scene)
  const first = new Map<string, number>()
  for (let i = 0; i < 2000; i++) {
    const answer = (await askUdp(dns.port, digQuery('web.service.consul', 'A')))!
    const address = answer.subarray(48, 52).join('.')
    first.set(address, (first.get(address) ?? 0) + 1)
  }
  // Of 2000 draws 500 are expected, with a deviation of 19.
  t.same([...first.keys()].sort(), ['10.0.0.1', '10.0.0.2', '10.0.0.3', '10.0.0.4'])
  t.ok(
    [...first.values()].every(count => Math.abs(count - 500) < 120),
    [...first.values()].join(),
  )
})

void t.test('without any server, known names and foreign names are answered, and others fail', async t => {
  const recursor = await startRecursor()
  t.teardown(() => recursor.close())
  const scene = await serverScene(t, { recursors: [`127.0.0.1:${recursor.port}`] })
  await register(scene, 'web', 1)
  const lines: string[] = []
  const logger = createLogger({ stream: { write: line => void lines.push(line) } })
  const { dns, link, metrics } = await startClient(t, scene, { logger })
  const known = await dig(dns.port, 'web.service.consul', 'SRV')
  const age = async () => Number(/^isthmus_dns_cache_age_seconds (.*)$/m.exec(await metrics.metrics())![1])
  t.equal(await age(), 0)
  link.cut()
  await eventually(() => lines.some(line => line.includes('no server answers: DNS serves cached names')))
  t.same(await dig(dns.port, 'web.service.consul', 'SRV'), known)
  const never = await dig(dns.port, 'never.service.consul', 'A')
  t.same(never.rcode, 'SERVFAIL', 'an uncached name fails')
  t.same(never.answer, [], 'the response has no records')
  t.equal((await dig(dns.port, 'www.example.com', 'A')).rcode, 'NOERROR')
  t.equal((await dig(dns.port, '1.0.0.192.in-addr.arpa', 'PTR')).rcode, (await dig(scene.dns.port, '1.0.0.192.in-addr.arpa', 'PTR')).rcode)
  t.ok((await age()) >= 3)
  await register(scene, 'web', 1, { address: '10.0.0.77' })
  link.connect()
  await eventually(async () => (await addresses(dns.port, 'web.service.consul'))[0] === '10.0.0.77')
  t.equal(await age(), 0)
  t.same(
    lines.map(line => (JSON.parse(line) as { msg: string }).msg),
    [
      'DNS server listening',
      'no server answers: DNS serves cached names, and returns SERVFAIL for others',
      'DNS cache updates from a server have resumed',
    ],
  )
})

void t.test('another server sends only what differs', async t => {
  const scene = await serverScene(t)
  for (const name of ['a', 'b']) await register(scene, name, 1)
  const { dns, link, names } = await startClient(t, scene)
  for (const name of ['a', 'b']) await addresses(dns.port, `${name}.service.consul`)
  link.cut()
  await register(scene, 'b', 1, { address: '10.0.0.9' })
  const calls = serverCalls(t, scene)
  const answers: string[] = []
  link.connect({
    '/dns': async (...given) => {
      const answer = await calls['/dns']!(...given)
      answers.push(Buffer.from(answer).toString())
      return answer
    },
  })
  await eventually(() => names.updates.ageMs === 0)
  t.same(await addresses(dns.port, 'b.service.consul'), ['10.0.0.9'])
  const sent = (JSON.parse(answers[0]!) as { names: { key: string; value?: unknown }[] }).names
  t.same(
    new Map(sent.map(({ key, value }) => [key, value !== undefined])),
    new Map([
      ['service//b', true],
      ['service//a', false],
    ]),
  )
})

void t.test('names that were kept from before a restart are brought up to date', async t => {
  const scene = await serverScene(t)
  for (const name of ['a', 'b']) await register(scene, name, 1)
  const old = await startClient(t, scene)
  for (const name of ['a', 'b']) await addresses(old.dns.port, `${name}.service.consul`)
  await register(scene, 'b', 1, { address: '10.0.0.9' })
  const kept = ['service//a', 'service//b'].map(
    key => [key, { ...old.names.updates.cache.get(key)!, session: 'kept', revision: 0 }] as const,
  )
  const { dns, names } = await startClient(t, scene, {
    kept(updates) {
      for (const [key, name] of kept) updates.cache.set(key, name)
      updates.restored(90_000)
      t.ok(updates.ageMs >= 90_000)
    },
  })
  await eventually(() => names.updates.ageMs === 0)
  t.same(await addresses(dns.port, 'b.service.consul'), ['10.0.0.9'])
  await register(scene, 'a', 1, { address: '10.0.0.8' })
  await eventually(async () => (await addresses(dns.port, 'a.service.consul'))[0] === '10.0.0.8')
})
