// A gateway on all addresses stores no address, which DHCP or a container engine could outdate.
import t from 'tap'
import { gatewayDefinition } from '../../src/cli/commands/proxies/gateway.ts'
import { checkedNode } from '../../src/agent/state/catalog/catalog.ts'
import { nodeServiceOf } from '../../src/mesh/catalog/registration.ts'
import { lanAddress, listenAddress, wanAddress } from '../../src/mesh/catalog/service.ts'

t.test('a gateway on 0.0.0.0 advertises the address of its node', async t => {
  const service = nodeServiceOf(gatewayDefinition('mesh', 'gateway', { host: '0.0.0.0', port: 8443 }))
  const instance = { service, node: checkedNode({ node: 'host', address: '10.0.0.2' }, 'dc1') }
  t.equal(listenAddress(instance).address, '0.0.0.0', 'it listens on all addresses')
  t.equal(lanAddress(instance).address, '10.0.0.2', 'its cluster dials the node')
  t.equal(wanAddress(instance).address, '10.0.0.2', 'so do peers')
})
