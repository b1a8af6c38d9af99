// Members of a registration's Config maps that have no effect are named, and those that have one are not.
import t from 'tap'
import { decode } from '../../../src/lib/shape.ts'
import { registrationNotes } from '../../../src/mesh/validation/registration-notes.ts'
import { ServiceDefinition } from '../../../src/mesh/catalog/service.ts'

function notesOf(proxy: object): string[] {
  return notesOfService({ Name: 'web', Port: 80, Connect: { SidecarService: { Proxy: proxy } } })
}
function notesOfService(definition: object, datacenter?: string): string[] {
  const decoded = decode(ServiceDefinition, definition)
  if (!decoded.ok) throw new Error(JSON.stringify(decoded.issues))
  return registrationNotes(decoded.value, datacenter)
}
const upstream = (config: object) => ({ Upstreams: [{ DestinationName: 'api', LocalBindPort: 9191, Config: config }] })

t.test('what the proxies use is not mentioned, written as number or text', async t => {
  t.same(notesOf({ Config: { bind_port: 21000, local_request_timeout_ms: '0', max_inbound_connections: 10 } }), [])
  t.same(
    notesOf(
      upstream({
        connect_timeout_ms: '3000',
        protocol: 'grpc',
        slow_start_ms: 10_000,
        limits: { max_connections: 3 },
        passive_health_check: { interval: '10s', max_failures: 3 },
      }),
    ),
    [],
  )
})

t.test('misspelt, invalid and foreign members are named with their path', async t => {
  const path = 'Connect.SidecarService.Proxy'
  t.same(notesOf({ Config: { local_connect_timeout_ms: 'soon', envoy_stats_bind_addr: '0.0.0.0:9102' } }), [
    `${path}.Config.local_connect_timeout_ms changes nothing here: write a number that is not negative`,
    `${path}.Config.envoy_stats_bind_addr changes nothing here: only an Envoy reads it, when it starts`,
  ])
  const [misspelt, limits] = notesOf(upstream({ conect_timeout_ms: 3000, limits: { max_connections: 'few' } }))
  t.match(
    misspelt,
    /^Connect\.SidecarService\.Proxy\.Upstreams\["api"\]\.Config\.conect_timeout_ms changes nothing here: it is none of .*connect_timeout_ms/,
  )
  t.match(limits, /Config\.limits changes nothing here: .*MaxConnections/i)
})

t.test('members beside Config that have no effect are named, and their empty forms are not', async t => {
  const path = 'Connect.SidecarService.Proxy'
  t.same(
    notesOf({
      Mode: 'transparent',
      TransparentProxy: { OutboundListenerPort: 15_001 },
      AccessLogs: { Enabled: true },
      EnvoyExtensions: [{ Name: 'builtin/lua' }],
      Expose: { Checks: true, Paths: [{ Path: '/x', ListenerPort: 1, LocalPathPort: 2 }] },
    }),
    [`${path}.EnvoyExtensions changes nothing here: neither the proxies of isthmus nor Envoys get it`],
  )
  t.same(notesOf({ Mode: 'direct', TransparentProxy: {}, AccessLogs: {}, EnvoyExtensions: [], Expose: { Checks: false } }), [])
})

t.test('an upstream in another datacenter is named, and one in its own is not', async t => {
  const definition = (datacenter: string) => ({
    Name: 'web-proxy',
    Kind: 'connect-proxy',
    Port: 1,
    Proxy: { DestinationServiceName: 'web', Upstreams: [{ DestinationName: 'b', LocalBindPort: 2, Datacenter: datacenter }] },
  })
  const why = 'there is no WAN federation; connect the clusters by a peering and write DestinationPeer in place of Datacenter'
  t.same(notesOfService(definition('dc2'), 'dc1'), [`Proxy.Upstreams["b"] has a listener only if the datacenter here is dc2: ${why}`])
  t.same(notesOfService(definition('dc2'), 'dc2'), [])
  t.same(notesOfService(definition(''), 'dc1'), [])
})

t.test('exposed paths of a terminating gateway are named', async t => {
  const gateway = { Name: 'gw', Kind: 'terminating-gateway', Port: 8443 }
  t.same(notesOfService(gateway), [])
  t.same(notesOfService({ ...gateway, Proxy: { Expose: { Paths: [{ Path: '/a', ListenerPort: 1, LocalPathPort: 2 }] } } }), [
    'Proxy.Expose changes nothing here: a gateway has no app',
  ])
})

t.test('an address for other clusters that cannot be dialled is named', async t => {
  const tagged = (address: string) => ({
    Name: 'gw',
    Kind: 'mesh-gateway',
    Port: 8443,
    TaggedAddresses: { lan: { Address: '10.0.0.1', Port: 8443 }, wan: { Address: address, Port: 8443 } },
  })
  t.same(notesOfService(tagged('0.0.0.0')), [
    'TaggedAddresses.wan 0.0.0.0 means every address of a host, so others cannot dial it; write one address',
  ])
  t.same(notesOfService(tagged('10.0.0.2')), [])
})
