/**
 * Detects when a new plan (compiled snapshot) of an Envoy revokes access. Each revocation stays in effect long enough for the Envoy to
 * close its connections (mesh/envoy/revocations.ts).
 */
import { revokes, servedBy, type Revoked } from '../../../mesh/envoy/revocations.ts'
import type { Plan } from '../../../mesh/plan/plan.ts'

const holdMs = 10_000

export class RevocationWatch {
  current: Revoked | undefined
  readonly #onEnd: () => void
  #timer: NodeJS.Timeout | undefined

  constructor(onEnd: () => void) {
    this.#onEnd = onEnd
  }

  compare(before: Plan, plan: Plan): void {
    const now = servedBy(plan)
    this.revoke([...servedBy(before)].flatMap(([service, former]) => (revokes(former, now.get(service)) ? service : [])))
  }

  revoke(services: readonly string[]): void {
    if (services.length === 0) return
    // Keep the services of the previous revocation, because the Envoy may not have acted on it yet.
    this.current = { services: new Set([...(this.current?.services ?? []), ...services]), serial: Math.random() }
    this.close()
    this.#timer = setTimeout(() => {
      this.current = undefined
      this.#onEnd()
    }, holdMs).unref()
  }

  close(): void {
    clearTimeout(this.#timer)
  }
}
