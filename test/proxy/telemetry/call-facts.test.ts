/** The cache of call descriptions, which keep log lines and request heads in memory. */
import t from 'tap'
import type { Plan } from '../../../src/mesh/plan/plan.ts'
import { Calls } from '../../../src/proxy/telemetry/call-facts.ts'
import type { RequestRecord } from '../../../src/proxy/telemetry/request-record.ts'

const recordOf = (kind: string) =>
  ({
    connection: { door: 'outbound', upstream: 'api', addresses: { kind } },
    outcome: { status: 200, grpcStatus: -1, source: 'app', reason: 'ok' },
  }) as RequestRecord

t.test('descriptions are shared, and a new one releases those that are a minute old', async t => {
  let nowMs = 0
  t.capture(performance, 'now', () => nowMs)
  const calls = new Calls({ self: { service: 'web' } } as Plan)
  for (const minute of [1, 2]) {
    const first = calls.of(recordOf('first'))
    calls.of(recordOf(`early in ${minute}`))
    nowMs += 61_000
    t.equal(calls.of(recordOf('first')), first)
    calls.of(recordOf(`after ${minute}`))
    t.not(calls.of(recordOf('first')), first)
  }
})
