// The rules for reached limits and for small hosts. test/proxy/partner-limits.test.ts shows that proxies report them.
import t from 'tap'
import { limitProblems } from '../../../../src/agent/operations/diagnostics/limit-problems.ts'
import { inOrder } from '../../../../src/agent/operations/diagnostics/problems.ts'
import type { TrafficRows, TrafficScene } from '../../../../src/agent/mesh/traffic/traffic-rows.ts'
import { denyAllAuthorizer, managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { sidecarsTokenMeta } from '../../../../src/mesh/catalog/single-host.ts'

function problems(report: object, { isUp = true, partners = 0, by = managementAuthorizer } = {}) {
  const rows = { services: [{ traffic: { service: 'db' }, reports: [{ ...report, node: 'vendor' }] }] }
  const scene = {
    tables: { node: () => ({ value: { meta: isUp ? { [sidecarsTokenMeta]: 'x' } : {} } }) },
    peerings: [...Array.from({ length: partners }, () => ({ state: 'ACTIVE' })), { state: 'PENDING' }],
  }
  return inOrder([...limitProblems(rows as unknown as TrafficRows, scene as unknown as TrafficScene, by)])
}

const refusal = { limit: 'service-inbound', peer: 'acme', value: 4096, count: 9, ageMs: 0 }

t.test('a reached limit names the partner and the step that raises it', async t => {
  const current = { severity: 'critical', peer: 'acme', text: /db on vendor has reached .* 4096 inbound .* acme\.$/ }
  t.match(problems({ limits: [refusal] }), [{ ...current, advice: /isthmus up --max-connections 8192$/ }], 'on a host of up')
  t.match(problems({ limits: [refusal] }, { isUp: false }), [{ advice: /sidecar --all/ }], 'on another host')
  t.match(problems({ limits: [{ ...refusal, ageMs: 60_000 }] }), [{ severity: 'warning', text: /last 60s ago/ }], 'after its end')
  t.match(problems({ limits: [{ ...refusal, limit: 'peer-quota' }] }), [{ severity: 'warning' }], 'a quota is only a warning')
  const both = problems({ limits: [{ ...refusal, peer: 'globex', count: 1 }, refusal] })
  t.match(both, { length: 1, 0: { text: /with acme, globex/ } }, 'the partner with the most refusals comes first')
  t.notMatch(JSON.stringify(problems({ limits: [refusal] }, { by: denyAllAuthorizer })), 'acme', 'a reader may not know the partner')
  t.same(problems({ limits: [{ ...refusal, limit: 'constructor' }] }), [], 'an unknown limit is ignored')
})

t.test('a host is warned if its memory is too small for its partners', async t => {
  const report = { memoryBytes: 2 ** 30 }
  t.same(problems(report, { partners: 200 }), [], '1 GiB is enough for 200')
  t.match(problems(report, { partners: 1000 }), [{ kind: 'memory-small', text: /1024 MiB .* 1492 MiB .* 1000 partners/ }], 'not for 1,000')
  t.same(problems(report, { partners: 1000, isUp: false }), [], 'the container of a single proxy is not judged')
})
