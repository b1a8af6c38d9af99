// What operators ran into with DNS on hosts without a server: servers that are restarted, large services whose health flaps, names that do not
// exist, prepared queries in an outage, and floods of questions.
import t, { type Test } from 'tap'
import { FakeClock } from '../../support/fake-clock.ts'
import { eventually, patienceMs } from '../../support/until.ts'
import { askUdp, dig, digQuery } from '../mesh/dns/client.ts'
import { alphaQueries, startScene, type DnsScene, type Executed } from '../mesh/dns/golden-catalog.ts'
import { serverCalls, startClient } from './dns-scene.ts'

async function serverScene(t: Test, options: { flags?: Record<string, unknown>; executed?: Executed } = {}): Promise<DnsScene> {
  const scene = await startScene('dc1', options.flags ?? {}, options)
  t.teardown(() => scene.close())
  return scene
}

const register = ({ catalog }: DnsScene, service: string, i: number, status = 'passing') =>
  catalog.register({
    node: `n${i}`,
    address: `10.9.${i >> 8}.${i & 255}`,
    service: { id: service, service, port: 8000 },
    checks: [{ checkId: `c-${service}`, name: 'c', serviceId: service, status }],
  })

void t.test('while servers are replaced, every question has its answer, for cached names and new ones', async t => {
  const scene = await serverScene(t)
  for (let i = 0; i < 40; i++) await register(scene, `s${i}`, 1)
  // On a busy machine, a replacement may take longer than a lookup waits for a server.
  const { dns, link } = await startClient(t, scene, { clock: new FakeClock() })
  const done = new AbortController()
  const replacing = (async () => {
    for (let i = 0; i < 5; i++) {
      await new Promise(resolve => setTimeout(resolve, 100))
      link.cut()
      await new Promise(resolve => setTimeout(resolve, 100))
      link.connect(serverCalls(t, scene))
    }
    done.abort()
  })()
  const rcodes = new Map<string, number>()
  let asked = 0
  while (!done.signal.aborted) {
    const reply = await askUdp(dns.port, digQuery(`s${asked++ % 40}.service.consul`, 'A'), patienceMs)
    const rcode = reply ? String(reply[3]! & 15) : 'none'
    rcodes.set(rcode, (rcodes.get(rcode) ?? 0) + 1)
  }
  await replacing
  t.same([...rcodes.keys()], ['0'], JSON.stringify([...rcodes]))
})

void t.test('a large service whose health flaps costs few calls, which carry what has changed', async t => {
  const scene = await serverScene(t)
  await Promise.all(Array.from({ length: 600 }, (_, i) => register(scene, 'big', i)))
  const calls = serverCalls(t, scene)
  const { dns, link, names } = await startClient(t, scene)
  let bytes = 0
  link.cut()
  link.connect({
    '/dns': async (...given) => {
      const answer = await calls['/dns']!(...given)
      bytes += answer.length
      return answer
    },
  })
  await askUdp(dns.port, digQuery('big.service.consul', 'A'), patienceMs)
  const whole = bytes
  const before = link.made.length
  const began = performance.now()
  for (let round = 0; round < 20; round++) {
    const status = round % 2 === 0 ? 'critical' : 'passing'
    await Promise.all(Array.from({ length: 8 }, (_, i) => register(scene, 'big', i, status)))
  }
  const isSame = async () => {
    const [ours, theirs] = await Promise.all([dns, scene.dns].map(({ port }) => dig(port, 'big.service.consul', 'A', ['+tcp'])))
    return ours!.answer.join() === theirs!.answer.join()
  }
  await eventually(isSame)
  const made = link.made.length - before
  t.ok(made <= 5 + (performance.now() - began) / 40, `${made} calls for 160 changes`)
  t.ok((bytes - whole) / made < whole / 4, `${(bytes - whole) / made} bytes a call after ${whole}`)
  t.equal(names.updates.ageMs, 0)
})

void t.test('a name that does not exist is asked for once, until it is registered', async t => {
  const scene = await serverScene(t)
  const { dns, link } = await startClient(t, scene)
  const ask = async () => (await dig(dns.port, 'mssql.service.consul', 'A')).rcode
  t.equal(await ask(), 'NXDOMAIN')
  const before = link.made.length
  for (let i = 0; i < 500; i++) await ask()
  t.equal(link.made.length, before)
  await register(scene, 'mssql', 1)
  await eventually(async () => (await ask()) === 'NOERROR')
})

void t.test('prepared queries are executed each time, and their last result serves during an outage', async t => {
  const scene = await serverScene(t, { executed: alphaQueries })
  for (let i = 1; i <= 2; i++) await register(scene, 'web', i)
  const { dns, link } = await startClient(t, scene)
  const ask = async () => (await dig(dns.port, 'tpl-web.query.consul', 'A')).answer.map(line => line.split(' ')[3])
  t.same(await ask(), ['10.9.0.1', '10.9.0.2'])
  await register(scene, 'web', 2, 'critical')
  t.same(await ask(), ['10.9.0.1'])
  link.cut()
  await eventually(async () => (await ask().catch(() => [])).join() === '10.9.0.1')
})

void t.test('a flood of new names while no server answers ends in SERVFAIL, and known names are answered meanwhile', async t => {
  const scene = await serverScene(t)
  await register(scene, 'web', 1)
  const { dns, link } = await startClient(t, scene)
  await dig(dns.port, 'web.service.consul', 'A')
  link.cut()
  const flood = Array.from({ length: 200 }, (_, i) => askUdp(dns.port, digQuery(`x${i}.service.consul`, 'A'), patienceMs))
  t.same((await dig(dns.port, 'web.service.consul', 'A')).answer, ['web.service.consul. 0 A 10.9.0.1'])
  t.same([...new Set((await Promise.all(flood)).map(reply => reply && reply[3]! & 15))], [2], 'every unknown name gets SERVFAIL')
})
