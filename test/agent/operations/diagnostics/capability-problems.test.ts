// Proxies that cannot keep the guarantees of a shared app or of an imported port.
import t from 'tap'
import { capabilityProblems } from '../../../../src/agent/operations/diagnostics/capability-problems.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { Upstream } from '../../../../src/mesh/catalog/service.ts'
import { ownCapabilities, xdsCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'
import { proxyKey } from '../../../../src/wire/proxies/traffic-report.ts'
import { east, World } from '../../mesh/snapshots/world.ts'

const world = await World.open()
t.teardown(() => world.close())
await world.peer('east', east)
const envoy = [...xdsCapabilities, 'envoy']

function problems(names: Iterable<string>): string {
  const heard = [{ capabilities: [{ names: [...names], proxies: [proxyKey('n1', 'api-sidecar-proxy')] }] }]
  return Array.from(capabilityProblems({ tables: world.tables, heard } as any, managementAuthorizer, true), each => each.text).join('\n')
}

t.test('a proxy that lets a forged partner header through is named', async t => {
  const speak = (protocol: string) => world.entry({ kind: 'service-defaults', name: 'api', protocol })
  await world.meshService('api')
  await speak('http')
  await world.exports([{ name: '*', peers: ['east'] }])
  t.notMatch(problems(ownCapabilities) + problems(envoy), 'forge')
  await speak('grpc')
  t.match(problems(envoy), 'trailers')
  await speak('tcp')
  t.notMatch(problems(envoy), 'trailers')
})

t.test('an Envoy is named for an https app, and for a port that refuses web pages', async t => {
  await world.meshService('api', { config: { isthmus_app_url: 'https://wiki.example' } })
  t.match(problems(envoy), 'cannot reach its https:// app')
  await world.meshService('api', { upstreams: [Upstream.parse({ destinationName: 'db', config: { isthmus_allowed_origins: [] } })] })
  t.match(problems(envoy), "other partners' web pages")
  t.equal(problems(ownCapabilities), '')
})

t.test('an Envoy is named for a free metrics port, until it has a stated one', async t => {
  await world.entry({ kind: 'proxy-defaults', name: 'global', config: { envoy_prometheus_bind_addr: ':0' } })
  await world.meshService('api')
  t.match(problems(envoy), 'cannot take a free port', 'an Envoy')
  t.equal(problems(ownCapabilities), '', 'a built-in proxy')
  await world.meshService('api', { config: { envoy_prometheus_bind_addr: ':9102' } })
  t.notMatch(problems(envoy), 'cannot take a free port', 'after the advised step')
})

t.test('a caller that ignores VirtualPorts is named', async t => {
  await world.entry({ kind: 'service-defaults', name: 'git', virtualPorts: [{ port: 22, service: 'ssh' }] })
  t.notMatch(problems(ownCapabilities), 'VirtualPorts', 'a built-in proxy applies them')
  t.match(problems([]), 'ignores VirtualPorts', 'an older one does not')
  t.notMatch(problems(envoy), 'VirtualPorts', 'the app of an Envoy cannot dial the name')
  await world.meshService('api', { mode: 'transparent' })
  t.match(problems(envoy), 'ignores VirtualPorts', 'unless the Envoy is transparent')
})
