// A client-only sidecar calls by name, through a split, a drain and two failovers. The pages must show what the test itself has measured.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Locator } from 'playwright-core'
import t from 'tap'
import { silentLogger, startSidecar } from '../../src/index.ts'
import { clientOnlyId } from '../../src/mesh/catalog/client-only.ts'
import { call, until } from '../support/processes.ts'
import { eastName, peer } from '../support/scenes/two-clusters.ts'
import { dialogOf, inspect, newProfile, press, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'

t.setTimeout(1_800_000)

const appMs = 262
const windowMs = 10_000

/** Sends 25 requests a second to `host`, and records which app has answered each. */
class Load {
  host = 'api.virtual.west.consul'
  readonly #answers: { app: string; endMs: number; durationMs: number }[] = []
  readonly #timer: NodeJS.Timeout

  constructor(proxyPort: number) {
    const send = async () => {
      const beganMs = performance.now()
      const { text } = await call(proxyPort, `http://${this.host}/`, { headers: { host: this.host }, timeoutMs: 30_000 })
      this.#answers.push({ app: text, endMs: performance.now(), durationMs: performance.now() - beganMs })
    }
    this.#timer = setInterval(() => void send().catch(() => undefined), 40)
  }

  stop(): void {
    clearInterval(this.#timer)
  }

  /** Waits until `where` shows the rate of the app's recent answers within 20%, and their median within 10% if it shows a latency. */
  async matches(app: string, where: Locator): Promise<string> {
    const compare = async () => {
      const text = await where.innerText()
      const recent = this.#answers.filter(each => each.app === app && each.endMs > performance.now() - windowMs)
      const rate = (recent.length * 1000) / windowMs
      const medianMs = recent.map(each => each.durationMs).sort((a, b) => a - b)[recent.length >> 1] ?? NaN
      const [, shownRate] = /([\d.]+)\/s/.exec(text) ?? []
      const [, latency, unit] = /([\d.]+) (ms|s)\b/.exec(text) ?? []
      const shownMs = Number(latency) * (unit === 's' ? 1000 : 1)
      const result = `measured ${rate}/s and ${Math.round(medianMs)} ms, shown ${JSON.stringify(text)}`
      // The sidecar's latency lies between that of the app and that of its client.
      const isLatencyRight = latency === undefined || (shownMs >= 0.9 * appMs && shownMs <= 1.1 * medianMs)
      if (!(Math.abs(Number(shownRate) - rate) <= 0.2 * rate && rate > 0 && isLatencyRight)) throw new Error(result)
      return result
    }
    return until(`the figures of ${app}`, compare, 240_000, 250)
  }
}

t.test('the pages show where a known load goes', { skip }, async t => {
  const [browser, scene] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const { east, west, faults } = scene
  const write = (Kind: string, Name: string, entry: object, cluster = east) => cluster.api('PUT', '/v1/config', { Kind, Name, ...entry })
  faults.delayMs = appMs
  await peer(scene)
  for (const cluster of [east, west]) await write('proxy-defaults', 'global', { Config: { protocol: 'http' } }, cluster)
  await write('service-intentions', 'api', { Sources: [{ Name: 'job', Peer: eastName, Action: 'allow' }] }, west)
  await write('exported-services', 'default', { Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }] }, west)
  await write('service-intentions', '*', { Sources: [{ Name: '*', Action: 'allow' }] })
  const canary = createServer((_, response) => setTimeout(() => response.end('canary'), appMs)).listen(0, '127.0.0.1')
  t.teardown(() => canary.close().closeAllConnections())
  await once(canary, 'listening')
  const Port = (canary.address() as AddressInfo).port
  await east.api('PUT', '/v1/agent/service/register', { Name: 'canary', Port, Connect: { SidecarService: {} } })
  const options = { agent: { url: `http://127.0.0.1:${east.ports.http}` }, logger: silentLogger() }
  const sidecars = await Promise.all([
    startSidecar({ ...options, proxyId: clientOnlyId('job'), httpProxy: { host: '127.0.0.1', port: 0 } }),
    startSidecar({ ...options, proxyId: 'canary-sidecar-proxy' }),
  ])
  t.teardown(() => Promise.all(sidecars.map(each => each.close())))
  await sidecars[0].ready()
  const load = new Load(sidecars[0].port('http proxy')!)
  t.teardown(() => load.stop())

  const profile = await newProfile(browser)
  const page = await profile.open(uiUrl(east.ports.http))
  const visit = (path: string) => page.goto(uiUrl(east.ports.http, path))
  const box = (id: string) => page.locator(`[data-box="${id}"]`)
  const target = (column: string, name: string) =>
    page
      .locator('.column', { has: page.getByRole('heading', { name: column }) })
      .locator('li', { has: page.getByRole('link', { name, exact: true }) })
  const row = (text: string) => page.getByRole('row').filter({ hasText: text })
  const line = (edge: string, is: 'busy' | 'idle') =>
    page.locator(`[data-edge="${edge}"]${is === 'idle' ? '[stroke-dasharray]' : ':not([stroke-dasharray])'}`).waitFor({ state: 'attached' })

  await t.test('a call by name to a peer', async t => {
    t.pass(`overview: ${await load.matches('west', row('api@west from job'))}`)
    await visit('services')
    t.pass(`list: ${await load.matches('west', row('api@west'))}`)
    await visit('service?name=api&peer=west')
    t.pass(`caller: ${await load.matches('west', box('in job'))}`)
    t.match(await box('in job').innerText(), /p50 \d.*p99 \d/s, 'the caller has its latency')
  })

  await t.test('a split', async t => {
    await write('service-resolver', 'api-west', { Redirect: { Service: 'api', Peer: 'west' } })
    const Splits = [{ Weight: 20 }, { Weight: 30, Service: 'canary' }, { Weight: 50, Service: 'api-west' }]
    await write('service-splitter', 'api', { Splits })
    load.host = 'api.virtual.consul'
    const targets = Object.entries({ east: 'api', canary: 'canary', west: 'api@west' })
    await visit('service?name=job')
    for (const [app, name] of targets) t.pass(`topology: ${await load.matches(app, box(`out ${name}`))}`)
    t.same(await inspect(page, 'traffic-split'), [], 'the topology passes inspection')
    await visit('service?name=api&tab=Routing')
    for (const [app, name] of targets) t.pass(`routing: ${await load.matches(app, target('Targets', name))}`)
    await visit('service?name=canary')
    t.pass(`caller of a target: ${await load.matches('canary', box('in job'))}`)
    t.match(await box('in job').innerText(), 'Called as api')
  })

  await t.test('a failover that keeps its subset', async t => {
    const Subsets = { v1: { Filter: 'Node.Datacenter == east' }, v2: { Filter: 'Node.Datacenter == west' } }
    for (const [cluster, Peer] of [[west, eastName] as const, [east, 'west'] as const]) {
      await write('sameness-group', 'shop', { IncludeLocal: true, Members: [{ Peer }] }, cluster)
      await write('service-resolver', 'api', { Subsets, Failover: { '*': { SamenessGroup: 'shop' } } }, cluster)
      await write('service-splitter', 'api', { Splits: ['v1', 'v2'].map(ServiceSubset => ({ Weight: 50, ServiceSubset })) }, cluster)
    }
    await visit('service?name=job')
    t.pass(`topology: ${await load.matches('west', box('out api@west').locator('.line', { hasText: 'Subset v2' }))}`)
    await visit('service?name=api&tab=Routing')
    const ofSubset = (name: string) => target('Failover', 'api@west').filter({ hasText: `for api (${name})` })
    await ofSubset('v1').getByText('0/s', { exact: true }).waitFor()
    t.pass(`routing, v2: ${await load.matches('west', ofSubset('v2'))}`)
    t.pass(`routing, v1: ${await load.matches('east', target('Targets', 'api').filter({ hasText: 'Subset v1' }))}`)
    const inWest = await profile.open(uiUrl(west.ports.http, 'service?name=api'))
    t.pass(`the exporter: ${await load.matches('west', inWest.getByRole('table', { name: 'subsets' }).getByRole('row', { name: 'v2' }))}`)
    await inWest.close()
    for (const cluster of [east, west])
      for (const kind of ['service-splitter', 'service-resolver']) await cluster.api('DELETE', `/v1/config/${kind}/api`)
  })

  await t.test('a drain', async t => {
    await write('service-resolver', 'api', { Failover: { '*': { Targets: [{ Peer: 'west' }] } } })
    await east.cli('drain', 'api', '--wait', '0s')
    await visit('service?name=api&tab=Routing')
    await target('Targets', 'api').getByText('0/s', { exact: true }).waitFor()
    await seen(target('Targets', 'api'), /drained/)
    t.pass(`routing: ${await load.matches('west', target('Failover', 'api@west'))}`)
    await visit('service?name=job')
    await line('self > out api', 'idle')
    await visit('mesh')
    await line('service job > service api', 'idle')
    await visit('service?name=api&tab=Routing')
    await east.cli('drain', '--end', 'api')
    await target('Failover', 'api@west').getByText('0/s', { exact: true }).waitFor()
    t.pass(`after its end: ${await load.matches('east', target('Targets', 'api'))}`)
  })

  await t.test('a failover from an app that answers 503', async t => {
    faults.failing = 'east'
    await seen(target('Targets', 'api'), /^Left api/)
    t.pass(`routing: ${await load.matches('west', target('Failover', 'api@west'))}`)
    t.same(await inspect(page, 'traffic-routing'), [], 'the routing tab passes inspection')
    await visit('service?name=job')
    await line('self > out api@west', 'busy')
    t.pass(`topology: ${await load.matches('west', box('out api@west'))}`)
    await visit('mesh')
    await line('service job > peer west upstream', 'busy')
    t.pass(`graph: ${await load.matches('west', page.locator('.box', { hasText: /^Peer west/ }))}`)
    await visit('')
    t.pass(`overview: ${await load.matches('west', row('api@west from job, called as api'))}`)
  })

  await t.test("why takes a mesh name, and shows the peer's quota", async t => {
    await west.api('PUT', '/v1/config', { Kind: 'mesh', PeerLimits: [{ Peer: eastName, RequestsPerSecond: 500 }] })
    await visit('why?source=job&destination=api.virtual.west.consul')
    await t.resolves(
      seen(page.getByRole('region', { name: 'Verdict' }), /^west decides .* limits the calls: 500\/s for this whole cluster/),
    )
  })

  await t.test("a peer's service is critical without a gateway", async t => {
    await visit('services')
    await scene.gateway.close()
    await t.resolves(seen(row('api@west'), 'Critical'), 'while its gateway is down')
    await west.api('PUT', '/v1/agent/service/deregister/mesh-gateway')
    await visit('service?name=api&peer=west&tab=Instances')
    await press(page, 'api')
    await seen(dialogOf(page), 'west has no mesh gateway')
    await t.resolves(seen(page, '1 instance critical'), 'and after it is removed')
  })

  await t.test('calls by name still count after their peering is deleted', async t => {
    load.host = 'api.virtual.west.consul'
    await east.api('DELETE', '/v1/peering/west')
    await visit('')
    await t.resolves(seen(page.locator('main'), /job.*api@west.*no peer named west/s), 'a problem names the caller and the cause')
  })
  t.same(profile.faults, [], 'the browser reports no fault')
})
