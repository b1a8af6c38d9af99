// Whether a request is sent again, by how its attempt ended, and that what it began at its upstream is ended once.
import t from 'tap'
import {
  attemptLimits,
  RequestAttempts,
  type AttemptEnd,
  type AttemptOutcome,
  type UpstreamShare,
  type AttemptConnection,
} from '../../../src/mesh/balance/request-attempts.ts'
import { endpoint, upstream } from '../../support/upstream-share.ts'

function begun(share: UpstreamShare): RequestAttempts {
  const attempts = new RequestAttempts()
  attempts.begin(undefined, performance.now())
  attempts.enter(share)
  attempts.routing = { hasReachableTarget: true, hasWorkingTarget: true, ended: () => {} }
  connect(attempts)
  return attempts
}

function connect(attempts: RequestAttempts): void {
  attempts.connected(endpoint, attempts.attemptId, { own: true, nowMs: () => 0 } as AttemptConnection)
}

function respond(attempts: RequestAttempts, status: number, fields: Record<string, string> = {}): boolean {
  return attempts.responded({ status, get: name => fields[name], remove: name => void delete fields[name] })
}

/** Returns true if a POST with this response is retried. */
function retries(attempts: RequestAttempts, status: number, fields?: Record<string, string>): boolean {
  const isRetried = respond(attempts, status, fields) && attempts.retryAfter('status', false, true)
  if (isRetried) connect(attempts)
  return isRetried
}

const ok = { source: 'app', reason: 'ok', grpcStatus: -1 } as const

t.test('a request without a response is sent again only if that is safe, or the route says so', async t => {
  const table: [AttemptEnd, { isSafe: boolean; isWhole: boolean; onNoResponse?: true }, boolean][] = [
    ['broken', { isSafe: true, isWhole: true }, true],
    ['broken', { isSafe: false, isWhole: true }, false],
    ['broken', { isSafe: false, isWhole: true, onNoResponse: true }, true],
    ['broken', { isSafe: false, isWhole: false, onNoResponse: true }, false],
    ['timeout', { isSafe: true, isWhole: true }, true],
    ['timeout', { isSafe: false, isWhole: true }, false],
    ['timeout', { isSafe: false, isWhole: true, onNoResponse: true }, true],
    ['refused', { isSafe: false, isWhole: true }, true],
    ['refused', { isSafe: false, isWhole: false }, false],
    ['draining', { isSafe: false, isWhole: true }, true],
    ['draining', { isSafe: false, isWhole: false }, false],
  ]
  for (const [end, request, again] of table) {
    const { isSafe, isWhole, onNoResponse = false } = request
    const attempts = begun(upstream({ onNoResponse, statuses: [503] }).share)
    t.equal(attempts.retryAfter(end, isSafe, isWhole), again, `${end}, ${JSON.stringify(request)}`)
  }
})

t.test('a listed status is retried whatever the method, while the body is buffered', async t => {
  const listing = () => begun(upstream({ statuses: [503], grpcStatuses: [14] }).share)
  t.ok(retries(listing(), 503), 'an HTTP status')
  t.ok(retries(listing(), 200, { 'grpc-status': '14' }), 'a gRPC status')
  t.notOk(retries(listing(), 502), 'no other status')
  const large = listing()
  t.notOk(respond(large, 503) && large.retryAfter('status', false, false), 'not without its body')
})

t.test('there are as many attempts as the limits say, and a failover is no retry', async t => {
  const attempts = begun(upstream({ retries: 3, statuses: [503] }).share)
  let count = 0
  while (retries(attempts, 503)) count += 1
  t.equal(count, 3)
  let failovers = 0
  while (attempts.failoverAfterUnreached(true, true)) failovers += 1
  t.equal(failovers, attemptLimits.failovers)
  t.ok(attempts.isFailover)
})

t.test('a retry leaves its target once all instances were tried, but not after a limit or an idle connection', async t => {
  const limits = { retries: 3, statuses: [429, 503] }
  const two = begun(upstream(limits, 2).share)
  const leaves = (attempts: RequestAttempts, status: number, fields?: Record<string, string>) =>
    retries(attempts, status, fields) && attempts.leavesTarget
  t.strictSame([leaves(two, 503), leaves(two, 503)], [false, true], 'the second retry leaves a target with two instances')
  t.notOk(leaves(begun(upstream(limits).share), 429), 'a retry stays after a quota')
  t.notOk(leaves(begun(upstream(limits).share), 503, { 'x-isthmus-overloaded': 'true' }), 'and after a circuit breaker')
  const broken = begun(upstream().share)
  t.strictSame([broken.retryAfter('broken', true, true), broken.leavesTarget], [true, false], 'an automatic retry stays')
})

t.test("the retries of later proxies count against the route's", async t => {
  const attempts = begun(upstream({ retries: 3, statuses: [503] }, 9).share)
  t.ok(retries(attempts, 503, { 'x-isthmus-retries': '1' }), 'one retry there and one here')
  t.notOk(retries(attempts, 503, { 'x-isthmus-retries': '1' }), 'another there is the third')
  const spent = begun(upstream({ retries: 3, statuses: [503] }, 9).share)
  t.strictSame([retries(spent, 503, { 'x-isthmus-retries': '3' }), spent.leavesTarget], [true, true], 'the first may still go elsewhere')
  t.notOk(retries(spent, 503), 'but no second one')
})

t.test('the first retry after a broken connection is free, every other is charged to the budget', async t => {
  const { share } = upstream({ retries: 9, statuses: [503], budgetMinimum: 0, budgetPercent: 0 })
  const attempts = begun(share)
  t.ok(attempts.retryAfter('broken', true, true))
  t.notOk(attempts.retryAfter('broken', true, true))
  t.notOk(retries(begun(share), 503))
  t.equal(share.retries['over-budget'].count, 2)
})

t.test('every counter is released once, also if the request changes its target, and each attempt has one result', async t => {
  const [first, next] = [upstream({ statuses: [503], budgetMinimum: 1 }), upstream()]
  const attempts = begun(first.share)
  t.ok(respond(attempts, 503) && attempts.retryAfter('status', true, true))
  t.same(first.share.circuit.requests, 1, 'a retried request counts once')
  attempts.enter(next.share)
  t.same([first.share.circuit.requests, next.share.circuit.requests], [0, 1], 'it counts only at its present target')
  t.same(first.share.budget.retrying, 1, 'its retry stays charged to the budget')
  attempts.end({ ...ok, source: 'upstream' })
  attempts.end(ok)
  t.same(next.share.circuit.requests, 0, 'the request is released')
  t.same(first.share.budget.retrying, 0, 'the retry budget is released')
  t.same(next.share.retries.failed.count, 1, 'one retry has failed')
  t.same([first.results, next.results], [['unavailable'], []], 'an attempt without a connection has no result')
})

t.test('an attempt is classified by its head and its end', async t => {
  const resultOf = (head: [number, Record<string, string>?] | undefined, outcome: Partial<AttemptOutcome> = {}, ageMs = 0) => {
    const { share, results } = upstream()
    const attempts = begun(share)
    if (head) respond(attempts, ...head)
    attempts.respondedMs -= ageMs
    attempts.end({ ...ok, ...outcome })
    return results[0] ?? 'unknown'
  }
  const byStatus = { 200: 'good', 404: 'good', 403: 'denied', 429: 'rate-limited', 500: 'error', 503: 'unavailable', 504: 'unanswered' }
  for (const [status, result] of Object.entries(byStatus)) t.equal(resultOf([Number(status)]), result, `status ${status}`)
  const byTrailer = { 0: 'good', 5: 'good', 2: 'error', 8: 'rate-limited', 14: 'broken' }
  for (const [code, result] of Object.entries(byTrailer)) t.equal(resultOf([200], { grpcStatus: Number(code) }), result, `trailer ${code}`)
  const [reset, timeout] = [{ source: 'upstream', reason: 'upstream-reset' } as const, { source: 'upstream', reason: 'timeout' } as const]
  t.equal(resultOf([503, { 'x-isthmus-overloaded': 'true' }]), 'overloaded', "a proxy's limit")
  t.equal(resultOf(undefined, reset), 'unavailable', 'a reset')
  t.equal(resultOf(undefined, timeout), 'unanswered', 'a timeout')
  t.equal(resultOf([200], reset), 'broken', 'a reset after the head')
  t.equal(resultOf([200, { 'content-length': '9' }], timeout), 'broken', 'a body that stalls')
  t.equal(resultOf([200], timeout), 'unknown', 'a quiet stream')
  t.equal(resultOf([200], reset, 60_000), 'error', 'a stream that breaks after a minute counts only against its instance')
  t.equal(resultOf([200], { source: 'downstream', reason: 'client-abort' }), 'unknown', 'a cancelled response')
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
