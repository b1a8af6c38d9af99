// From a client of a gateway to an app in a peer and to one outside the mesh: what the pages, `why` and `top` say while calls pass through each kind of gateway.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../src/index.ts'
import { startEdgeGateway } from '../../src/proxy/edge-gateway.ts'
import { startTerminatingGateway } from '../../src/proxy/terminating-gateway.ts'
import { against } from '../cli/harness.ts'
import { ask1 } from '../edge/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { until } from '../support/processes.ts'
import { eastName, peer } from '../support/scenes/two-clusters.ts'
import { dialogOf, field, follow, inspect, newProfile, press, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'

t.setTimeout(900_000)

t.test('gateways of each kind are shown with their rules and calls', { skip }, async t => {
  const [browser, scene] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const { east, west } = scene
  await peer(scene)
  const legacy = createServer((_, response) => response.end('paid')).listen(0, '127.0.0.1')
  t.teardown(() => legacy.close().closeAllConnections())
  await once(legacy, 'listening')
  const Service = { Service: 'billing', Port: (legacy.address() as AddressInfo).port }
  await east.api('PUT', '/v1/catalog/register', { Node: 'outside', Address: '127.0.0.1', Service })
  const [http, https, ingress, exit] = (await freePorts(4)) as [number, number, number, number]
  const rule = (Value: string, Services: object[], Filters = {}) => ({ Matches: [{ Path: { Match: 'prefix', Value } }], Services, Filters })
  const Listeners = [
    { Name: 'http', Port: http, Protocol: 'http' },
    { Name: 'https', Port: https, Protocol: 'http', Hostname: 'admin.test', TLS: { Certificates: [{ Name: 'site' }] } },
  ]
  const Rules = [
    rule('/west/', [{ Name: 'api-west' }], { URLRewrite: { Path: '/v2/' } }),
    rule('/pay', [{ Name: 'billing' }]),
    rule('/', [{ Name: 'api', Weight: 9 }, { Name: 'api-west' }]),
  ]
  for (const cluster of [east, west])
    await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  for (const entry of [
    { Kind: 'service-resolver', Name: 'api-west', Redirect: { Service: 'api', Peer: 'west' } },
    { Kind: 'api-gateway', Name: 'edge', Listeners },
    { Kind: 'http-route', Name: 'shop', Parents: [{ Name: 'edge' }], Hostnames: ['shop.test'], Rules },
    { Kind: 'ingress-gateway', Name: 'front', Listeners: [{ Port: ingress, Protocol: 'http', Services: [{ Name: 'api' }] }] },
    { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'billing' }] },
    ...['api', 'billing'].map(Name => ({ Kind: 'service-intentions', Name, Sources: [{ Name: '*', Action: 'allow' }] })),
  ])
    t.equal((await east.api('PUT', '/v1/config', entry)).status, 200)
  const of = (proxyId: string) => ({ agent: { url: `http://127.0.0.1:${east.ports.http}` }, proxyId, cacheDir: '', logger: silentLogger() })
  for (const [Name, Kind, Port] of [
    ['edge', 'api-gateway', 0],
    ['front', 'ingress-gateway', 0],
    ['exit', 'terminating-gateway', exit],
  ] as const) {
    await east.api('PUT', '/v1/agent/service/register', { Name, Kind, Address: '127.0.0.1', Port })
    const gateway = await (Kind === 'terminating-gateway'
      ? startTerminatingGateway(of(Name))
      : startEdgeGateway({ ...of(Name), kind: Kind }))
    t.teardown(() => gateway.close())
  }
  const cli = against(`127.0.0.1:${east.ports.http}`)
  const prints = (text: RegExp, ...words: string[]) =>
    until(
      text.source,
      async () => {
        const { stdout } = await cli(words)
        if (!text.test(stdout)) throw new Error(stdout)
        return true
      },
      60_000,
      250,
    )
  const toWest = ['why', 'edge', 'http://shop.test/west/items']
  await prints(/\nunreachable: west does not export api to us/, ...toWest)
  await west.api('PUT', '/v1/config', {
    Kind: 'exported-services',
    Name: 'default',
    Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }],
  })
  await west.api('PUT', '/v1/config', {
    Kind: 'service-intentions',
    Name: 'api',
    Sources: [{ Name: 'edge', Peer: eastName, Action: 'allow' }],
  })
  await prints(new RegExp(`\\nunknown: .*\\nnext: .* isthmus why edge@${eastName} api GET /v2/items `), ...toWest)
  await prints(/the terminating gateway exit passes calls to 1 instance.*\nallow: /s, 'why', 'edge', 'http://shop.test/pay')
  await prints(/\nallow: /, 'why', 'front', 'http://api.ingress.consul/')

  const send = () =>
    Promise.allSettled([ask1(http, 'shop.test', '/west/'), ask1(http, 'shop.test', '/pay'), ask1(ingress, 'api.ingress.consul')])
  const timer = setInterval(() => void send(), 200)
  t.teardown(() => clearInterval(timer))
  const rows = ['west +ACTIVE.*', 'edge', ' -> api-west', ' -> billing', 'exit', 'front', ' -> api']
  await prints(new RegExp(`No problems${rows.map(row => `(?=[^]*\\n${row} +(?:1/1 +)?[1-9][\\d.]* +0%)`).join('')}`), 'top')

  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(east.ports.http))
  const look = async (name: string, text: string | RegExp) => {
    await seen(page, text)
    faults.push(...(await inspect(page, `gateways-${name}`)))
  }
  await follow(page, 'Gateways')
  await look('list', 'Terminating gateway')
  await follow(page, 'edge')
  await look('edge', 'certificate "site" not found')
  await page.getByRole('button', { name: 'Edit http-route/shop[1]' }).click()
  await press(dialogOf(page), 'Delete')
  await look('whatif', `http://shop.test:${http}`)
  await page.keyboard.press('Escape')
  await follow(page, 'Why: shop.test, prefix /west/')
  await look('why-peer', 'The peer decides')
  for (const [name, url, text] of [
    ['split', 'http://shop.test/', 'Depends on the split'],
    ['404', 'http://other.test/', 'the answer is 404'],
    ['exit', 'http://shop.test/pay', 'Allowed'],
  ] as const) {
    await field(page, 'URL or called service').fill(url)
    await page.keyboard.press('Enter')
    await look(`why-${name}`, text)
  }
  for (const [name, query, text] of [
    ['exit', 'name=exit', 'The mesh calls them'],
    ['topology-edge', 'name=edge&tab=Topology', 'Through the terminating gateway exit'],
    ['topology-linked', 'name=billing', 'Way out of the mesh'],
    ['topology-peer', 'name=api&peer=west', 'API gateway, calls api-west'],
  ] as const) {
    await page.goto(uiUrl(east.ports.http, `service?${query}`))
    await look(name, text)
  }
  t.same(faults, [])
})
