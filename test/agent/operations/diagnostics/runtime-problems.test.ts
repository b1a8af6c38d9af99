// Faults that only running proxies and servers know.
import t from 'tap'
import { LoginKeys } from '../../../../src/agent/identity/acl/login-keys.ts'
import { runtimeProblems } from '../../../../src/agent/operations/diagnostics/runtime-problems.ts'
import { ProxyReports } from '../../../../src/agent/mesh/traffic/proxy-reports.ts'
import type { TrafficRows, TrafficScene } from '../../../../src/agent/mesh/traffic/traffic-rows.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import type { KeyFailure } from '../../../../src/wire/jwt/key-refresher.ts'
import { xdsCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

function kinds(reports: object[], { outgoing = 'reverse', failingAuthMethods = [] as string[] } = {}): string[] {
  const rows = { services: [{ traffic: { kind: 'mesh-gateway' }, proxies: [{ workers: reports.length }], reports }] }
  const peerings = [{ name: 'west', state: 'ACTIVE', ways: { outgoing }, streamStatus: { importedServices: ['api'] } }]
  const scene = { tables: { gateways: () => ({ value: [{}] }) }, peerings, heard: [{ complete: true, failingAuthMethods }] }
  return Array.from(
    runtimeProblems(rows as unknown as TrafficRows, scene as unknown as TrafficScene, managementAuthorizer),
    each => each.kind,
  )
}

t.test('lost reverse sessions are reported only if calls need them', async t => {
  t.same(kinds([{ reversePeers: [] }]), ['sessions-missing'], 'no session')
  t.same(kinds([{ reversePeers: [] }, { reversePeers: ['west'] }]), [], 'another worker has one')
  t.same(kinds([{}]), [], 'an earlier release does not say')
  t.same(kinds([{ reversePeers: [] }], { outgoing: 'direct' }), [], 'calls are direct')
})

t.test('an auth method whose keys cannot be fetched is reported', async t => {
  const [failures, clock] = [new Set<KeyFailure>(), new FakeClock()]
  const read = () => Promise.reject(new Error('down'))
  const keys = new LoginKeys({
    method: 'idp',
    uri: 'http://127.0.0.1/',
    read,
    failures,
    clock,
    logger: silentLogger(),
    isCurrent: () => true,
  })
  await clock.advance(1)
  t.same(kinds([], { failingAuthMethods: Array.from(failures, each => each.provider) }), ['keys-unavailable'], 'while it fails')
  keys.close()
  t.equal(failures.size, 0, 'not after it was deleted')
})

t.test('the summary is incomplete until a proxy has reported or counts as silent', async t => {
  const clock = new FakeClock()
  const reports = new ProxyReports(clock)
  reports.follow('hung')
  reports.follow('envoy', xdsCapabilities)
  const after = async (...gaps: number[]) => {
    for (const ms of gaps) {
      await clock.advance(ms)
      for (const proxy of ['hung', 'envoy']) reports.askOf(proxy)
    }
    return reports.read()
  }
  reports.read()
  t.equal((await after(1000, 2000)).complete, false, 'a first check waits')
  t.same((await after(20_000)).silent, [], 'a pause of the server is no silence')
  t.same((await after(2000, 2000)).silent, ['hung'], 'an Envoy is not expected to report')
})
