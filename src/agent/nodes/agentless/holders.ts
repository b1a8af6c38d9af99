/**
 * Records which proxies hold rules and tokens, until their certificates have expired. The catalog does not show that: a client-only sidecar
 * is never registered, and a deregistered proxy keeps its token and its cache. Access reports and evictions read these records.
 */
import { hash } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Op, Store } from '../../state/store/store.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Holder } from '../../state/catalog/records.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'

const deletionsAtOnce = 50
const upkeepMs = 60_000

export class Holders {
  readonly #options: { store: Store; tables: Tables; clock: Clock; logger: Logger }
  #prunedMs: number

  constructor(options: { store: Store; tables: Tables; clock: Clock; logger: Logger }) {
    this.#options = options
    this.#prunedMs = options.clock.monotonicMs()
  }

  /**
   * Stores a holder, and renews its record until `close` is called. `remove` deletes the record, unless a later stream of the same holder
   * has written it again. A failed write is retried, and does not fail the stream: a proxy needs its rules even if the store is full.
   */
  follow(
    facts: Omit<Holder, 'id' | 'untilMs'>,
    leafTtlMs: () => number,
    identity = JSON.stringify(facts),
  ): { close(): void; remove(): void } {
    const { store, tables, clock, logger } = this.#options
    const id = hash('sha256', identity).slice(0, 24)
    const key = keys.holder(facts.service, id)
    const failed = (error: unknown) => logger.debug({ error: messageOf(error) }, 'failed to write the record of a proxy')
    let written: Promise<{ revision: number } | void> | undefined
    const renew = (isForced = false) => {
      const neededMs = clock.nowMs() + leafTtlMs() + upkeepMs
      if (!isForced && (tables.holders.get(facts.service, id).value?.untilMs ?? 0) >= neededMs) return
      written = store.txn({ ops: [putRecord(key, { ...facts, id, untilMs: neededMs + leafTtlMs() / 4 })] }).catch(failed)
      this.#prune().catch(failed)
    }
    renew(facts.process !== undefined)
    const renewal = new PeriodicTask({ everyMs: upkeepMs, clock, logger }, () => renew())
    const remove = async () => {
      const modRevision = (await written)?.revision
      if (modRevision) await store.txn({ compare: [{ key, modRevision }], ops: [{ op: 'delete', key }] })
    }
    return { close: () => renewal.stop(), remove: () => void remove().catch(failed) }
  }

  /** Deletes the matching records. Returns false if there are none. */
  async forget(matches: (holder: Holder) => boolean): Promise<boolean> {
    const { store, tables } = this.#options
    const ops = [...tables.holders.values()].filter(matches).map(({ service, id }): Op => ({ op: 'delete', key: keys.holder(service, id) }))
    for (let at = 0; at < ops.length; at += deletionsAtOnce)
      await tables.reached((await store.txn({ ops: ops.slice(at, at + deletionsAtOnce) })).revision)
    return ops.length > 0
  }

  async #prune(): Promise<void> {
    const { clock } = this.#options
    if (clock.monotonicMs() - this.#prunedMs < upkeepMs) return
    this.#prunedMs = clock.monotonicMs()
    await this.forget(each => each.untilMs < clock.nowMs())
  }
}
