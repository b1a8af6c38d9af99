// Services of the type ExternalName that lead into the mesh, as the sidecar of a pod gets them.
import t from 'tap'
import { ReadSet } from '../../src/agent/state/catalog/tables/read-set.ts'
import { hostNamesOf } from '../../src/agent/mesh/snapshots/host-names.ts'
import { corePath } from '../../src/kubernetes/api/objects.ts'
import { podMeta } from '../../src/mesh/catalog/kubernetes.ts'
import { hostOf, parseMeshName } from '../../src/mesh/plan/mesh-names.ts'
import { ProxyConfig } from '../../src/mesh/catalog/service.ts'
import { eventually } from '../support/until.ts'
import { startScene } from './scene.ts'

t.test('an ExternalName is a host of the mesh name or the imported host that it leads to', async t => {
  const { api, parts, apply } = await startScene(t)
  const alias = (name: string, externalName: string) =>
    api.put(corePath('shop', 'services', name), { spec: { type: 'ExternalName', externalName } })
  const resolve = (host: string, mode = 'transparent', namespace = 'shop') => {
    const sidecar = { meta: { [podMeta.uid]: 'u', [podMeta.namespace]: namespace }, proxy: ProxyConfig.parse({ mode }) }
    const name = parseMeshName(host, { datacenter: 'east', ...hostNamesOf(sidecar, new ReadSet(), parts.tables) })
    return name && hostOf(name)
  }
  await apply('isthmus', 'imports/db', { services: ['db@west'], hosts: ['db.west.example', 'taken.shop.svc.cluster.local'] })
  alias('partner', 'api.virtual.west.consul')
  alias('orders', 'db.west.example.')
  alias('taken', 'api.virtual.west.consul')
  // istio#9950: an alias of a local Service, like that of a public host, is left to the cluster's DNS.
  alias('local', 'api.shop.svc.cluster.local')
  await eventually(() => parts.tables.externalNames().value.length === 4)
  t.equal(resolve('partner.shop.svc.cluster.local.'), 'api.virtual.west.consul')
  t.equal(resolve('orders.shop.svc.cluster.local'), 'db.virtual.west.consul', 'an imported host')
  t.equal(resolve('taken.shop.svc.cluster.local'), 'db.virtual.west.consul', "the operator's host wins")
  t.equal(resolve('local.shop.svc.cluster.local'), undefined)
  t.equal(resolve('partner.shop'), undefined, "with capture, the app's resolver completes the name")
  t.equal(resolve('partner', 'direct'), 'api.virtual.west.consul', 'through http_proxy, the short name works in its namespace')
  t.equal(resolve('partner', 'direct', 'staging'), undefined, 'and in no other')
  t.equal(resolve('partner.shop', 'direct', 'staging'), 'api.virtual.west.consul')

  alias('partner', 'api.virtual.north.consul')
  await eventually(() => resolve('partner.shop.svc.cluster.local') === 'api.virtual.north.consul')
  api.delete(corePath('shop', 'services', 'partner'))
  await eventually(() => resolve('partner.shop.svc.cluster.local') === undefined)
})
