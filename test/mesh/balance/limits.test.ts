// Circuit limits and the budget of retries: counts that are never exceeded, and given back.
import t from 'tap'
import { Circuit } from '../../../src/mesh/balance/circuit.ts'
import { defaultRetryLimits } from '../../../src/mesh/routing/balance-settings.ts'
import { RetryBudget } from '../../../src/mesh/balance/retry-budget.ts'
import * as fc from '../../support/fast-check.ts'

t.test('no counter exceeds its limit, in any order of acquisitions and releases', async t => {
  const limit = fc.integer({ min: 0, max: 4 })
  const steps = fc.array(fc.constantFrom('request', 'pending', 'connection', '-request', '-pending', '-connection'), { maxLength: 60 })
  await t.resolves(
    fc.assert(
      fc.property(limit, limit, limit, steps, (maxConcurrentRequests, maxPendingRequests, maxConnections, list) => {
        const circuit = new Circuit({ maxConcurrentRequests, maxPendingRequests, maxConnections })
        const open = { request: 0, pending: 0, connection: 0 }
        const begin = {
          request: () => circuit.beginRequest(),
          pending: () => circuit.beginPending(),
          connection: () => circuit.beginConnection(),
        }
        const end = { request: () => circuit.endRequest(), pending: () => circuit.endPending(), connection: () => circuit.endConnection() }
        for (const step of list) {
          const what = step.replace('-', '') as keyof typeof open
          if (step === what) {
            const limitOf = { request: maxConcurrentRequests, pending: maxPendingRequests, connection: maxConnections }[what]
            if (begin[what]() !== open[what] < limitOf) return false
            if (open[what] < limitOf) open[what] += 1
          } else if (open[what] > 0) {
            end[what]()
            open[what] -= 1
          }
        }
        return circuit.requests === open.request && circuit.pending === open.pending && circuit.connections === open.connection
      }),
    ),
  )
})

t.test('retries are a share of what is under way, a few always, and end', t => {
  const budget = new RetryBudget(defaultRetryLimits)
  const begun = (requests: number, tries: number) => Array.from({ length: tries }, () => budget.begin(requests)).filter(Boolean).length
  t.equal(begun(1, 10), 3, 'three at least')
  t.equal(begun(100, 50), 17, 'twenty of a hundred')
  t.equal(budget.retrying, 20)
  budget.end()
  t.equal(begun(100, 50), 1)
  budget.update({ ...defaultRetryLimits, budgetMinimum: 0, budgetPercent: 0 })
  t.equal(begun(1000, 5), 0)
  t.end()
})
