/** The leader logs when a member of etcd fails, and when it recovers. Nothing else would report that while etcd still has a quorum. */
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import type { StoreMember } from '../../state/store/store.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { Duty } from './duties.ts'

export interface StoreHealthOptions {
  members: () => Promise<StoreMember[]> | undefined
  clock: Clock
  logger: Logger
}

const everyMs = 10_000

export class StoreHealth implements Duty {
  readonly #options: StoreHealthOptions
  /** The problem of each failed member, by name: empty if it does not respond, `stray` if it belongs to another cluster. */
  readonly #failed = new Map<string, string>()
  #task: PeriodicTask | undefined

  constructor(options: StoreHealthOptions) {
    this.#options = options
  }

  start(): Promise<void> {
    const { clock, logger } = this.#options
    this.#task?.stop()
    this.#task = new PeriodicTask({ everyMs, clock, logger }, async stopped => {
      const asked = this.#options.members()
      if (!asked) return this.#task?.stop()
      // Other components already log that the store does not respond.
      const members = await asked.catch(() => [])
      if (!stopped.aborted) this.#compare(members)
    })
    return Promise.resolve()
  }

  stop(): void {
    this.#task?.stop()
    this.#failed.clear()
  }

  #compare(members: readonly StoreMember[]): void {
    const { logger } = this.#options
    // Forget failed members that are no longer listed: an endpoint of another etcd cluster is listed only while it responds as such. An
    // empty list means that the store did not answer.
    if (members.length > 0) for (const name of this.#failed.keys()) if (!members.some(each => each.name === name)) this.#failed.delete(name)
    for (const { name, address, isHealthy, stray, problem = stray ? 'stray' : '', reason } of members) {
      const known = this.#failed.get(name)
      if (isHealthy && this.#failed.delete(name)) logger.info({ member: name, address }, 'a member of etcd is healthy again')
      if (isHealthy || known === problem) continue
      this.#failed.set(name, problem)
      if (stray)
        logger.error(
          { member: name, address },
          'an endpoint belongs to another cluster of etcd; correct store.etcd.endpoints, or add the stray member to the cluster again (docs/high-availability.md#recover-from-failures)',
        )
      else if (problem !== '') logger.error({ member: name, address, problem }, 'etcd rejects writes because of one member')
      else
        logger.warn(
          { member: name, address, error: reason },
          'a member of etcd does not answer; the cluster works as long as most of them do',
        )
    }
  }
}
