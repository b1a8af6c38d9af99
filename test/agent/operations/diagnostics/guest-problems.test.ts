// The problems of guests that need another time, or a gateway of another kind.
import t from 'tap'
import { guestProblems } from '../../../../src/agent/operations/diagnostics/guest-problems.ts'
import type { TrafficScene } from '../../../../src/agent/mesh/traffic/traffic-rows.ts'
import { plainText } from '../../../../src/lib/text/advice.ts'
import { managementAuthorizer, type Authorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { proxyKey } from '../../../../src/wire/proxies/traffic-report.ts'
import { dayMs, issue } from '../../../support/partner-pki.ts'

const nowMs = Date.now()
const ending = (days: number) => issue('billing', { notBeforeMs: nowMs - 99 * dayMs, notAfterMs: nowMs + days * dayMs }).cert
const gateway = proxyKey('edge', 'gateway')

function problems({
  cas = [] as string[],
  pins = [ending(99)],
  heard = {},
  gateways = 1,
  namesServer = false,
  roots = [] as object[],
  by = managementAuthorizer,
}) {
  const callers = [{ name: 'billing', certificates: pins, subjectAltNames: cas.length > 0 ? ['billing.example.com'] : [] }]
  const entries: Record<string, object> = {
    mesh: { guests: { domain: 'partners.example.com' } },
    'exported-services': { services: [{ name: '*', consumers: [{ peer: 'acme' }] }] },
  }
  const tables = {
    peerings: () => ({ value: [{ name: 'acme', state: 'PENDING', guest: { cas, callers } }] }),
    configEntry: (kind: string) => ({ value: entries[kind] }),
    configEntries: () => ({ value: [] }),
    caRoots: () => ({ value: { roots } }),
    gateways: () => ({ value: Array.from({ length: gateways }, () => ({ node: { node: 'edge' }, service: { id: 'gateway' } })) }),
  }
  const scene = { tables, nowMs, heard: [{ following: [], reports: [], ...heard }] } as unknown as TrafficScene
  return Array.from(
    guestProblems(scene, by, () => namesServer),
    each => `${each.severity} ${each.text} ${plainText(each.advice)}`,
  ).join('\n')
}

t.test('an expired certificate is critical only if a caller has no valid one', async t => {
  t.equal(problems({}), '')
  t.match(problems({ pins: [ending(-10)] }), /^critical .* expired 10d ago.* --caller billing=@FILE --remove /)
  t.match(problems({ pins: [ending(-10), ending(99)] }), /^warning .* expired 10d ago.*remove it/)
  t.match(problems({ pins: [], cas: [ending(-10)] }), /^critical A CA of the guest acme .* --ca @FILE/)
  t.match(problems({ cas: [ending(-10)] }), /^warning A CA of the guest acme/, 'the caller also has a pin')
})

t.test('a former root is named in its last 30 days', async t => {
  const crossSignedFor = (days: number) => problems({ roots: [{ active: true, intermediateCerts: [ending(days)] }] })
  t.equal(crossSignedFor(400), '', 'right after a rotation, which names the guests itself, check --strict still passes')
  t.match(crossSignedFor(20), /A former root .* the guest acme .* isthmus guest instructions acme/, 'the warning has the next step')
})

t.test('gateways that cannot serve guests are named', async t => {
  t.match(problems({ gateways: 0 }), /^critical .* no mesh gateway is registered/)
  t.match(problems({ heard: { capabilities: [{ names: ['envoy'], proxies: [gateway] }] } }), /^critical .* on edge is an Envoy/)
  t.match(problems({ namesServer: true }), /^critical .* would match a server/)
})

t.test('a token without peering:read learns nothing of guests', async t => {
  const by = { allows: (resource: string) => resource !== 'peering' } as unknown as Authorizer
  t.equal(problems({ pins: [ending(-10)], gateways: 0, by }), '')
})
