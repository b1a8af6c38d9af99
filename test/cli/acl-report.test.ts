// What an operator reads before ACLs are enforced.
import t from 'tap'
import { reportSince, reportText } from '../../src/cli/commands/access/acl/report.ts'
import type { AclReport } from '../../src/wire/api/acl.ts'

const nowMs = Date.parse('2026-01-02T00:00:00.000Z')
const none = { Mode: 'report', DefaultPolicy: 'deny', Tokens: [], CallsWithoutIntention: [] } satisfies AclReport
const denial = {
  Request: 'PUT /v1/kv/*',
  Resource: 'key',
  Access: 'write',
  Name: 'a',
  IsPrefix: false,
  Count: 2,
  First: '2026-01-01T23:59:00.000Z',
  Last: '2026-01-01T23:59:18.000Z',
}

t.test('a client without a token is to be given one of its own', t => {
  const Tokens = ['10.0.0.1', 'web-sidecar-proxy'].map(From => ({
    AccessorID: '00000000-0000-0000-0000-000000000002',
    Description: 'Anonymous Token',
    Denials: [{ ...denial, From, ...(From.startsWith('web') && { CertificateUntil: '2026-01-04T00:00:00.000Z' }) }],
    Rules: 'key "a" { policy = "write" }',
  }))
  t.equal(
    reportText({ ...none, Tokens, CallsWithoutIntention: [{ Source: 'web', Destination: 'api' }] }, nowMs),
    `Requests without a token from 10.0.0.1 would be denied:
  2x  key:write on "a"  PUT /v1/kv/* from 10.0.0.1, last 42s ago
  Give this client a token of its own, with these rules:
    key "a" { policy = "write" }

Requests without a token from web-sidecar-proxy would be denied:
  2x  key:write on "a"  PUT /v1/kv/* from web-sidecar-proxy, last 42s ago
  The certificate of web-sidecar-proxy lasts until 2026-01-04T00:00:00.000Z; then its calls fail unless its token may write its service.
  Give this client a token of its own, with these rules:
    key "a" { policy = "write" }

Calls that only the default intention allows; to keep them:
  isthmus intention create web api

What a client did before it had its token stays in this list; to see only the last minutes: isthmus acl report --since 10m`,
  )
  t.end()
})

t.test('an empty report says when nothing can be in it', t => {
  t.equal(reportText(none, nowMs), 'Nothing would have been denied since the mode is report, or it is allowed by now.')
  t.match(reportText({ ...none, DefaultPolicy: 'allow' }, nowMs), /default policy is allow: .*set acl\.default_policy = "deny", restart/s)
  t.end()
})

t.test('the report can be limited to what was denied last', t => {
  const minutesAgo = (minutes: number) => new Date(nowMs - minutes * 60_000).toISOString()
  const Denials = [3, 185].map((minutes, i) => ({ ...denial, From: 'node a', Name: `k${i}`, Last: minutesAgo(minutes) }))
  const all = {
    ...none,
    Tokens: [Denials, Denials.slice(1)].map(each => ({ AccessorID: '', Description: '', Denials: each, Rules: '' })),
    CallsWithoutIntention: [{ Source: 'web', Destination: 'api', Last: minutesAgo(20) }],
  }
  t.match(reportText(all, nowMs), /last 3m ago\n.*last 3h5m ago/)
  const late = reportSince(all, nowMs - 600_000)
  t.same(late, { ...none, Tokens: [{ ...all.Tokens[0], Denials: Denials.slice(0, 1) }] })
  t.equal(reportText(reportSince(all, nowMs - 60_000), nowMs, 60_000), 'Nothing would have been denied within the last 1m.')
  t.end()
})
