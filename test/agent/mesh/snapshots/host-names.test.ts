// Which imported hosts the sidecar of a pod resolves, beside the Services of its own Kubernetes cluster.
import t from 'tap'
import { ReadSet } from '../../../../src/agent/state/catalog/tables/read-set.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { hostNamesOf } from '../../../../src/agent/mesh/snapshots/host-names.ts'
import { ImportedServices } from '../../../../src/mesh/config/imported-services.ts'
import { podMeta } from '../../../../src/mesh/catalog/kubernetes.ts'
import { parseImportedHost } from '../../../../src/mesh/plan/mesh-names.ts'
import { ProxyConfig } from '../../../../src/mesh/catalog/service.ts'
import { World } from './world.ts'

t.test('local Kubernetes Services win over patterns, and exact hosts over them', async t => {
  const world = await World.open()
  t.teardown(() => world.close())
  const services = [
    { name: 'kafka*', hosts: ['{service}.brokers.shop.svc', '{service}.remote.shop.svc'] },
    { name: '*', hosts: ['{service}.shop.svc'] },
    { name: 'orders', hosts: ['orders.shop.svc'] },
  ]
  await world.put(
    keys.configEntry('imported-services', 'east'),
    ImportedServices.parse({ kind: 'imported-services', name: 'east', services }),
  )
  for (const name of ['brokers', 'cart', 'orders'])
    await world.put(keys.clusterIp('shop', name), {
      namespace: 'shop',
      name,
      uid: name,
      addresses: [],
      hosts: [`${name}.shop.svc`],
      ports: [],
    })
  const serviceAt = (host: string, meta: Record<string, string> = { [podMeta.uid]: 'u' }) =>
    parseImportedHost(host, hostNamesOf({ meta, proxy: ProxyConfig.parse({}) }, new ReadSet(), world.tables))?.service
  t.equal(serviceAt('kafka-0.brokers.shop.svc'), undefined, 'a member of a local headless Service')
  t.equal(serviceAt('kafka-0.remote.shop.svc'), 'kafka-0', 'a member under another name')
  t.equal(serviceAt('Cart.shop.svc.'), undefined, 'a local Service')
  t.equal(serviceAt('stock.shop.svc'), 'stock', 'a name without a local Service')
  t.equal(serviceAt('orders.shop.svc'), 'orders', 'an exact host')
  t.equal(serviceAt('cart.shop.svc', {}), 'cart', 'a sidecar outside Kubernetes')
})
