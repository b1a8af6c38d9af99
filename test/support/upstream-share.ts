/** An upstream without connections, for tests of `RequestAttempts` and of the codecs that drive it. */
import type { CallResult } from '../../src/mesh/balance/call-result.ts'
import { Circuit } from '../../src/mesh/balance/circuit.ts'
import type { UpstreamShare } from '../../src/mesh/balance/request-attempts.ts'
import { RetryBudget } from '../../src/mesh/balance/retry-budget.ts'
import { RoundRobin } from '../../src/mesh/balance/round-robin.ts'
import { Silence } from '../../src/mesh/balance/silence.ts'
import { defaultCircuitLimits, RetryLimits } from '../../src/mesh/routing/balance-settings.ts'

export const endpoint = { id: 'e', address: '127.0.0.1', port: 1, weight: 1, healthy: true }

/** Returns the upstream, and the results that attempts report to it. */
export function upstream(more: Partial<RetryLimits> = {}, usableInstances = 1) {
  const retry = RetryLimits.parse(more)
  const results: CallResult[] = []
  const share: UpstreamShare = {
    circuit: new Circuit(defaultCircuitLimits),
    budget: new RetryBudget(retry),
    retries: { ok: { count: 0 }, failed: { count: 0 }, 'over-budget': { count: 0 } },
    plan: { picker: new RoundRobin([endpoint]), retry, resource: { protocol: 'grpc' } },
    usableInstances,
    silenceOf: () => new Silence(),
    unreached: () => {},
    ended: (_, result) => results.push(result) > 0,
  }
  return { share, results }
}
