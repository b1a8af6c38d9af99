// When the default timeout of a call to a shared app is extended. test/e2e/sharing/apps.test.ts has a real slow app.
import t from 'tap'
import { RequestAttempts } from '../../../src/mesh/balance/request-attempts.ts'

const endpoint = { id: 'gateway', address: '192.0.2.1', port: 8443, weight: 1, healthy: true }

function sent(connection: object | undefined, more: object = {}) {
  const attempts = new RequestAttempts()
  attempts.begin()
  Object.assign(attempts, { waitsLong: true, routing: { hasReachableTarget: true } }, more)
  if (connection) attempts.connected(endpoint, attempts.attemptId, connection as any)
  attempts.startTimeout(15_000, 0)
  return attempts
}

const live = { link: { isStalled: false } }

t.test('a call waits ten minutes while the partner answers pings', async t => {
  const attempts = sent(live)
  t.equal(attempts.extendWait(15_000, 15_000), 600_000)
  t.equal(attempts.extendWait(15_000, 600_000), 0, 'and no longer')
  t.strictSame(attempts.limitReached(600_000, 15_000, 1), { limit: 'request', ms: 600_000 }, 'the log names that limit')
  t.equal(attempts.responseEndsMs(), 0, 'the body has no limit')
})

t.test('other calls keep their deadline', async t => {
  const cases = {
    'a dead partner': sent({ link: { isStalled: true } }),
    'no connection yet': sent(undefined),
    'an unreachable gateway without pings': sent({}, { routing: { hasReachableTarget: false } }),
    "an operator's timeout": sent(live, { timeoutMs: 15_000 }),
    'an ordinary service': sent(live, { waitsLong: false }),
  }
  for (const [name, attempts] of Object.entries(cases)) t.equal(attempts.extendWait(15_000, 15_000), 0, name)
})
