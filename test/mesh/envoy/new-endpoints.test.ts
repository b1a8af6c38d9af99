// The short way for new endpoints gives an Envoy the same resources as a whole translation, or declines.
import t from 'tap'
import type { Configuration, Surroundings } from '../../../src/mesh/envoy/configuration.ts'
import { resourceTypes, type Json, type ResourceType } from '../../../src/mesh/envoy/forms.ts'
import { takeNewEndpoints, type Compiled } from '../../../src/mesh/envoy/new-endpoints.ts'
import { translate } from '../../../src/mesh/envoy/translate.ts'
import { compile, resourceKey } from '../../../src/mesh/plan/plan.ts'
import { internalSni } from '../../../src/mesh/names/sni.ts'
import { names, type Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { seeded } from '../../support/seeded.ts'

const trustDomain = 'aaaaaaaa-0000-0000-0000-000000000001.consul'
const keys = { leaf: { certPem: '', keyPem: '' }, linked: () => undefined, inline: () => undefined }
const around: Surroundings = {
  digest: JSON.stringify,
  publicRoots: () => '',
  hasKeys: () => true,
  read: (_, text) => JSON.parse(text) as Json,
}

const make = (kind: string, name: string, value: object) => ({ kind, name, version: JSON.stringify(value), value }) as Resource
const at = (port: number) => ({ address: '127.0.0.1', port })

const self = make('self', 'web-sidecar-proxy', {
  kind: 'sidecar',
  service: 'web',
  datacenter: 'dc1',
  trustDomain,
  protocol: 'http',
  listen: at(21_000),
  app: at(8080),
  expose: [],
  defaultAction: 'allow',
  inboundPeers: [],
  envoy: { upstreams: { own: { clusterJson: '{"name":"mine","type":"EDS"}' } } },
})

function upstream(name: string, service: string, port: number, connectTimeoutMs = 5000): Resource {
  const [sni, spiffeIds] = [internalSni(service, 'dc1', trustDomain), [serviceId(trustDomain, 'dc1', service)]]
  return make('upstream', name, {
    service,
    peer: '',
    protocol: 'http',
    listen: at(port),
    sni,
    spiffeIds,
    connectTimeoutMs,
    endpoints: service,
  })
}

function after(before: Compiled | undefined, ...changed: Resource[]): Compiled {
  const snapshot = new Map([...(before?.snapshot ?? []), ...changed.map(each => [resourceKey(each), each] as const)])
  return { snapshot, plan: compile(snapshot, before?.plan)! }
}

const contentOf = (configuration: Configuration) => Object.keys(resourceTypes).map(type => [...configuration.all(type as ResourceType)])

t.test('after any change, the short way equals a whole translation; it is taken for addresses alone', async t => {
  const random = seeded(1)
  const oneOf = <T>(...all: T[]) => all[Math.floor(random() * all.length)]!
  const endpointAt = (address: string) => ({ id: address, address, port: 21_000, weight: 1, healthy: oneOf(true, false) })
  const endpoints = (service: string, ...addresses: string[]) => make('endpoints', service, { endpoints: addresses.map(endpointAt) })
  const roots = make('roots', names.localRoots, { trustDomain, peer: '', exportedPartition: '', pems: ['pem'] })
  // Two upstreams share the endpoints of api, and db has none at first.
  const upstreams = [upstream('api', 'api', 1), upstream('again', 'api', 2, 100), upstream('own', 'own', 3), upstream('db', 'db', 4)]
  let before = after(undefined, self, roots, ...upstreams, endpoints('api'), endpoints('own'))
  let configuration = translate(before.plan, keys, around)
  const [differing, ways] = [[] as number[], { short: 0, whole: 0 }]
  for (let step = 0; step < 300; step += 1) {
    const addresses = oneOf([], ['127.0.0.2'], ['127.0.0.2', '127.0.0.3'], ['::1'], ['127.0.0.2', 'localhost'])
    const other = random() < 0.1 ? [upstream('db', 'db', oneOf(4, 5))] : []
    const now = after(before, endpoints(oneOf('api', 'own', 'db'), ...addresses), ...other)
    const isShort = takeNewEndpoints(configuration, before, now)
    if (!isShort) configuration = translate(now.plan, keys, around, configuration)
    if (JSON.stringify(contentOf(configuration)) !== JSON.stringify(contentOf(translate(now.plan, keys, around)))) differing.push(step)
    ways[isShort ? 'short' : 'whole'] += 1
    before = now
  }
  t.same(differing, [])
  t.ok(ways.short > 100 && ways.whole > 50, JSON.stringify(ways))
})
