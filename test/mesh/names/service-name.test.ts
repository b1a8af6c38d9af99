/** The one rule for the case of names, and that every place which looks a service up or judges a call goes by it. */
import { openResolver } from '../../../src/agent/identity/acl/resolver.ts'
import t from 'tap'
import { unreachableBy } from '../../../src/agent/state/catalog/name-owner.ts'
import { startDnsServer } from '../../../src/agent/mesh/dns/server.ts'
import { loadConfig } from '../../../src/agent/config/load.ts'
import { exportedNames } from '../../../src/agent/mesh/peering/exported-names.ts'
import { resourcesFor } from '../../../src/agent/mesh/snapshots/snapshots.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { Registry } from '../../../src/lib/metrics.ts'
import { isConnectionAllowed } from '../../../src/mesh/config/intention.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'
import { Outcomes } from '../../../src/mesh/explain/outcome.ts'
import { unknownFreshness } from '../../../src/mesh/peering/freshness.ts'
import { compile, resourceKey, type GatewayPlan, type Plan, type SidecarPlan } from '../../../src/mesh/plan/plan.ts'
import { requestFacts } from '../../../src/mesh/routing/forwarded.ts'
import { decidingSource, isSameName } from '../../../src/mesh/names/service-name.ts'
import { externalSni, internalSni } from '../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { dig } from '../../agent/mesh/dns/client.ts'
import { east, own, World } from '../../agent/mesh/snapshots/world.ts'
import * as fc from '../../support/fast-check.ts'

let world: World
t.beforeEach(async () => void (world = await World.open()))
t.afterEach(() => world.close())

function planOf(proxyId: string): Plan {
  const { reading } = resourcesFor(proxyId, world.context)
  return compile(new Map(reading.value.map(each => [resourceKey(each), each])))!
}

/** One name in any mixture of cases. */
const spelling = (name: string) =>
  fc
    .array(fc.boolean(), { minLength: name.length, maxLength: name.length })
    .map(upper => Array.from(name, (letter, i) => (upper[i] ? letter.toUpperCase() : letter)).join(''))

t.test('a service is the same one in every place, however each of them spells it', async t => {
  const { tables } = world
  await world.peer('east', east)
  const config = loadConfig({ flags: { datacenter: 'dc1' }, dev: true })
  const [logger, metrics] = [silentLogger(), new Registry()]
  const freshness = () => unknownFreshness
  const query = () => undefined
  const options = {
    address: '127.0.0.1',
    port: 0,
    tables,
    config,
    datacenter: 'dc1',
    freshness,
    query,
    resolver: openResolver,
    defaultToken: () => '',
    logger,
    metrics,
  }
  const dns = await startDnsServer(options)
  t.teardown(() => dns.close())
  await world.service({
    id: 'gw',
    service: 'mesh-gateway',
    kind: 'mesh-gateway',
    address: '10.0.0.9',
    port: 8443,
    taggedAddresses: { wan: { address: '198.51.100.1', port: 443 } },
    proxy: { mode: '', meshGateway: {}, expose: {} },
  })
  const api = spelling('api')
  const scenes = fc.record({
    registered: api,
    dialled: api,
    exported: api,
    judged: api,
    configured: api,
    asked: api,
    caller: spelling('web'),
    source: fc.oneof(spelling('web'), fc.constant('*')),
    action: fc.constantFrom('allow' as const, 'deny' as const),
    defaultAction: fc.constantFrom('allow' as const, 'deny' as const),
  })
  await fc.assert(
    fc.asyncProperty(scenes, async scene => {
      const { registered, dialled, asked, caller, source, action, defaultAction } = scene
      world.context.defaultAction = defaultAction
      await world.service({ id: 'api', service: registered, address: '10.0.0.3' })
      const ofApi = { mode: '', meshGateway: {}, expose: {}, destinationServiceName: registered, destinationServiceId: 'api' }
      await world.service({ id: 'api-sidecar', service: 'api-sidecar-proxy', kind: 'connect-proxy', port: 21_000, proxy: ofApi })
      const upstream = { destinationType: 'service', destinationName: dialled, localBindPort: 9001, meshGateway: {} }
      const ofWeb = { ...ofApi, destinationServiceName: caller, destinationServiceId: 'web', upstreams: [upstream] }
      await world.service({ id: 'web-sidecar', service: 'web-sidecar-proxy', kind: 'connect-proxy', port: 21_001, proxy: ofWeb })
      await world.entry({ kind: 'service-defaults', name: scene.configured, protocol: 'http' })
      await world.entry({ kind: 'service-intentions', name: scene.judged, sources: [{ name: source, action, precedence: 9 }] })
      await world.exports([{ name: scene.exported, peers: ['east'] }])

      // The verdict: on the wire, in the API, and by the entries alone.
      const sidecar = planOf('api-sidecar') as SidecarPlan
      const request = requestFacts('GET', '/', [])
      const judged = sidecar.authorizer.authorize(sidecar.authorizer.identify(serviceId(own, 'dc1', caller))!, request)
      const entries = tables.configEntries('service-intentions').value
      const outcomes = new Outcomes(
        new EntrySet([...entries, ...tables.configEntries('service-defaults').value, ...tables.configEntries('exported-services').value]),
        { datacenter: 'dc1', defaultAction },
      )
      const outcome = outcomes.of({ source: { service: caller, peer: '' }, destination: { service: asked, peer: '' }, request })
      const isDenied = action === 'deny' || (source !== '*' && source !== caller && defaultAction === 'deny')
      t.same(
        { wire: judged.allow, check: isConnectionAllowed(entries, caller, asked, defaultAction), entries: outcome.verdict },
        { wire: !isDenied, check: !isDenied, entries: isDenied ? 'deny' : 'allow' },
        JSON.stringify(scene),
      )

      // The way there: an upstream, DNS, the gateway's tables and what a peer is told.
      const { endpoints, spiffeIds, resource } = (planOf('web-sidecar') as SidecarPlan).upstreams.get(dialled)!
      const { wan, lan, problems } = planOf('gw') as GatewayPlan
      const { answer } = await dig(dns.port, `${asked}.service.consul`, 'A')
      t.same(
        {
          protocols: [resource.protocol, sidecar.self.protocol],
          dialled: [endpoints.map(each => each.port), [...spiffeIds]],
          dns: answer.length,
          peers: sidecar.self.inboundPeers,
          gateway: [wan.has(externalSni('api', 'east', own)), lan.has(internalSni('api', 'dc1', own)), problems],
          told: exportedNames(
            tables,
            'east',
            reading => reading.value,
            () => true,
          ).map(each => isSameName(each, 'api')),
        },
        {
          protocols: ['http', 'http'],
          dialled: [[21_000], [serviceId(own, 'dc1', registered)]],
          dns: 1,
          peers: ['east'],
          gateway: [true, true, []],
          told: [true],
        },
        JSON.stringify(scene),
      )
    }),
    { numRuns: process.env['ISTHMUS_DEEP'] ? 1000 : 40 },
  )
})

t.test('a service registered beside one whose name differs only in case is unreachable until the other is gone', async t => {
  await world.peer('east', east)
  await world.exports([{ name: '*', peers: ['east'] }])
  await world.service({
    id: 'gw',
    service: 'mesh-gateway',
    kind: 'mesh-gateway',
    address: '10.0.0.9',
    port: 8443,
    taggedAddresses: { wan: { address: '198.51.100.1', port: 443 } },
    proxy: { mode: '', meshGateway: {}, expose: {} },
  })
  const seen = () => {
    const { wan, problems } = planOf('gw') as GatewayPlan
    const names = exportedNames(
      world.tables,
      'east',
      reading => reading.value,
      () => true,
    ).filter(each => isSameName(each, 'api'))
    return { ports: wan.get(externalSni('api', 'east', own))?.endpoints.map(each => each.port), names, problems }
  }
  const alone = { ports: [21_000], names: ['api'], problems: [] }
  await world.meshService('api', {}, 21_000)
  t.same(seen(), alone)
  await world.meshService('API', {}, 21_001)
  const problem = 'service API: unreachable, because api was registered first and differs only in case; rename one'
  t.same(seen(), { ...alone, problems: [problem] }, 'the first one is served as before')
  t.same(planOf('API-sidecar-proxy').problems, [problem], 'the newcomer is told as well')
  t.same(planOf('api-sidecar-proxy').problems, [])
  t.same(unreachableBy(world.tables.connectInstances('aPi').value), [{ service: 'API', owner: 'api' }])
  await world.delete('service/n1/api')
  await world.delete('service/n1/api-sidecar-proxy')
  t.same(seen(), { ports: [21_001], names: ['API'], problems: [] }, 'the clash has ended')
})

t.test('a deny covers every spelling of a caller, an allow only its own', t => {
  const of = (name: string, action?: string, permissions?: unknown[]) => ({ name, precedence: 9, action, permissions })
  const decide = (caller: string, sources: ReturnType<typeof of>[], isOpen: boolean) => decidingSource(caller, sources, isOpen)?.name
  t.equal(decide('Web', [of('web', 'deny')], true), 'web')
  t.equal(decide('Web', [of('web', 'allow')], false), undefined)
  t.equal(decide('Web', [of('web', 'allow'), of('WEB', 'deny')], false), 'WEB')
  t.equal(decide('web', [of('WEB', 'deny'), of('web', 'allow')], false), 'web', 'a source in its own spelling comes first')
  t.equal(decide('Web', [of('web', undefined, [{}])], true), 'web', 'permissions restrict whom the default would let in')
  t.equal(decide('Web', [of('web', undefined, [{}])], false), undefined, 'and open nothing')
  t.end()
})
