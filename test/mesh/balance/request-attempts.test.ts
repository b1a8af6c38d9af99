// Whether a request is sent again, by how its attempt ended, and that what it began at its upstream is ended once.
import t from 'tap'
import { Circuit } from '../../../src/mesh/balance/circuit.ts'
import { defaultCircuitLimits, RetryLimits } from '../../../src/mesh/routing/balance-settings.ts'
import {
  attemptLimits,
  RequestAttempts,
  type AttemptEnd,
  type UpstreamShare,
  type AttemptConnection,
} from '../../../src/mesh/balance/request-attempts.ts'
import { RetryBudget } from '../../../src/mesh/balance/retry-budget.ts'
import { RoundRobin } from '../../../src/mesh/balance/round-robin.ts'

const endpoint = { id: 'e', address: '127.0.0.1', port: 1, weight: 1, healthy: true }

function upstream(more: Partial<RetryLimits> = {}) {
  const retry = RetryLimits.parse(more)
  const erred: string[] = []
  const share: UpstreamShare = {
    circuit: new Circuit(defaultCircuitLimits),
    budget: new RetryBudget(retry),
    answered: () => {},
    retries: { ok: { count: 0 }, failed: { count: 0 }, 'over-budget': { count: 0 } },
    plan: { picker: new RoundRobin([endpoint]), retry },
    unreached: () => {},
    erred: ({ id }) => void erred.push(id),
  }
  return { share, erred }
}

function begun(share: UpstreamShare): RequestAttempts {
  const attempts = new RequestAttempts()
  attempts.begin()
  attempts.enter(share)
  attempts.connected(endpoint, attempts.attemptId)
  return attempts
}

const ok = { status: 200, source: 'app', grpcStatus: -1 } as const

t.test('what may be sent again, by how the attempt ended', async t => {
  const table: [AttemptEnd, { isSafe: boolean; isWhole: boolean }, boolean][] = [
    ['broken', { isSafe: true, isWhole: true }, true],
    ['broken', { isSafe: false, isWhole: true }, false],
    ['status', { isSafe: false, isWhole: true }, false],
    ['timeout', { isSafe: false, isWhole: true }, false],
    ['grpc-status', { isSafe: false, isWhole: true }, true],
    ['grpc-status', { isSafe: false, isWhole: false }, false],
    ['refused', { isSafe: false, isWhole: true }, true],
    ['refused', { isSafe: false, isWhole: false }, false],
    ['draining', { isSafe: false, isWhole: true }, true],
    ['draining', { isSafe: false, isWhole: false }, false],
  ]
  for (const [end, { isSafe, isWhole }, again] of table) {
    t.equal(begun(upstream().share).retryAfter(end, isSafe, isWhole), again, `${end}, safe ${isSafe}, whole ${isWhole}`)
  }
})

t.test('there are as many attempts as the limits say, and a failover is no retry', async t => {
  const attempts = begun(upstream({ retries: 3, budgetMinimum: 9 }).share)
  let retries = 0
  while (attempts.retryAfter('status', true, true)) retries += 1
  t.equal(retries, 3)
  let failovers = 0
  while (attempts.failoverAfterUnreached(true, true)) failovers += 1
  t.equal(failovers, attemptLimits.failovers)
  t.ok(attempts.isFailover)
})

t.test('the first retry after a broken connection is free, every other is charged to the budget', async t => {
  const { share } = upstream({ retries: 9, budgetMinimum: 0, budgetPercent: 0 })
  const attempts = begun(share)
  t.ok(attempts.retryAfter('broken', true, true))
  t.notOk(attempts.retryAfter('broken', true, true))
  t.notOk(begun(share).retryAfter('status', true, true))
  t.equal(share.retries['over-budget'].count, 2)
})

t.test('every count is ended once, and a failure is told of its endpoint once', async t => {
  const { share, erred } = upstream({ statuses: [503], budgetMinimum: 1 })
  const attempts = begun(share)
  t.ok(attempts.retryAfter('status', true, true))
  t.same(share.circuit.requests, 1, 'a retried request counts once')
  t.same(share.budget.retrying, 1, 'its retry is charged to the budget')
  attempts.end({ ...ok, status: 503, source: 'upstream' })
  attempts.end(ok)
  t.same(share.circuit.requests, 0, 'the request is released')
  t.same(share.budget.retrying, 0, 'the retry budget is released')
  t.same(share.retries.failed.count, 1, 'one retry has failed')
  t.same(erred, ['e'], "the endpoint's error is reported once")
})

t.test('a gRPC status that stands for a server error counts as one', async t => {
  for (const [grpcStatus, errs] of [
    [0, false],
    [5, false],
    [14, true],
    [2, true],
  ] as const) {
    const { share, erred } = upstream()
    begun(share).end({ ...ok, grpcStatus })
    t.equal(erred.length === 1, errs, `grpc-status ${grpcStatus}`)
  }
})

t.test('one attempt waits no longer than the whole request may', async t => {
  const { share } = upstream({ perTryMs: 100 })
  const attempts = begun(share)
  attempts.timeoutMs = 250
  t.equal(attempts.startTimeout(15_000, 1000), 1100)
  t.ok(attempts.hasTimeLeft(1100))
  t.equal(attempts.attemptEndsMs(1200), 1250)
  t.notOk(attempts.hasTimeLeft(1250))
  attempts.begin()
  attempts.timeoutMs = 0
  t.equal(begun(upstream().share).startTimeout(0, 1000), 0, 'no limit')
})

t.test('a retry does not count if its multiplexed connection was lost together with the first', async t => {
  const isRetriedAgain = (second: Partial<AttemptConnection>) => {
    const attempts = begun(upstream().share)
    const breakOn = (connection: Partial<AttemptConnection>) => {
      const lost = { isMultiplexed: true, state: 'CLOSED', openedAtMs: 0, nowMs: () => 100, ...connection }
      attempts.connected(endpoint, attempts.attemptId, lost as AttemptConnection)
      return attempts.retryAfter('broken', true, true)
    }
    return breakOn({}) && breakOn(second)
  }
  t.ok(isRetriedAgain({}), 'the request is sent a third time')
  t.notOk(isRetriedAgain({ openedAtMs: 110 }), 'not if the connection was opened for the retry')
  t.notOk(isRetriedAgain({ state: 'READY' }), 'not if only the stream broke')
  t.notOk(isRetriedAgain({ isMultiplexed: false }), 'not if the request may have closed the connection')
})
