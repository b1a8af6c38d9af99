/**
 * Schedules the CPU time for one kind of a sidecar's connections in a shared process. Reads and handshakes have separate schedulers, so
 * that reads do not wait behind handshakes.
 */
import { gateReads } from '../../lib/node-internals/read-gate.ts'
import { FairScheduler } from '../../lib/time/fair-scheduler.ts'

/** Assumed cost of a TLS handshake. Most of it happens inside OpenSSL, where it cannot be timed. */
const handshakeMs = 5

export class CpuBudget {
  readonly #reads = new FairScheduler()
  #handshakes: FairScheduler | undefined

  add(socket: object): void {
    gateReads(socket, this.#reads)
  }

  /** Resolves when a TLS handshake, or other expensive work that is not a read, may begin. */
  awaitTurn(): Promise<void> {
    return (this.#handshakes ??= new FairScheduler()).reserve(handshakeMs)
  }
}

/** Runs `task` when the CPU budget allows it, or at once if there is no budget. */
export function inTurn(budget: CpuBudget | undefined, task: () => unknown): void {
  if (budget) void budget.awaitTurn().then(task)
  else task()
}
