/** Sessions by id and by node, so that a change of one node does not read the sessions of the others. */
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { Session } from '../../../../mesh/catalog/session.ts'
import { RecordTable } from './record-table.ts'
import type { Change } from '../records.ts'
import type { Topics } from './topics.ts'

export class SessionTable extends RecordTable<Session> {
  readonly #byNode = new Map<string, Set<Session>>()

  constructor(topics: Topics) {
    super(topics, 'session')
  }

  override clear(): void {
    super.clear()
    this.#byNode.clear()
  }

  override apply(change: Change): void {
    const before = this.get(...change.path).value
    super.apply(change)
    const after = this.get(...change.path).value
    if (before) {
      const sessions = this.#byNode.get(nameKey(before.node))!
      sessions.delete(before)
      if (sessions.size === 0) this.#byNode.delete(nameKey(before.node))
    }
    if (after) {
      const sessions = this.#byNode.get(nameKey(after.node)) ?? new Set()
      this.#byNode.set(nameKey(after.node), sessions.add(after))
    }
  }

  ofNode(node: string): Session[] {
    return [...(this.#byNode.get(nameKey(node)) ?? [])]
  }
}
