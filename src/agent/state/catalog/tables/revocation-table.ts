/** Collects the revocations from the histories that store them. */
import { isSameJson } from '../../../../lib/collections/same-json.ts'
import { type History, subjectOf } from '../../../../mesh/apply/history.ts'
import type { Revocation } from '../../../../mesh/revocation/revocation.ts'
import { Revocations } from '../../../../mesh/revocation/revocations.ts'
import type { Change } from '../records.ts'
import { peerTopic, revocationTopic } from './peer-topics.ts'
import type { Topics } from './topics.ts'

export class RevocationTable {
  readonly #topics: Topics
  readonly #byHistory = new Map<string, Revocation[]>()
  #current: Revocations | undefined

  constructor(topics: Topics) {
    this.#topics = topics
  }

  /** The same object until a revocation changes. */
  get current(): Revocations {
    const all = () => [...this.#byHistory.values()].flat()
    return (this.#current ??= this.#byHistory.size === 0 ? Revocations.none : new Revocations(all()))
  }

  clear(): void {
    this.#byHistory.clear()
    this.#current = undefined
  }

  apply({ path: [id = ''], value }: Change): void {
    const [before, after] = [this.#byHistory.get(id), (value as History | undefined)?.revocations]
    if (!before && !after) return
    // Any write of such a history counts, so that the topic has the same index after a restart.
    this.#topics.touch(revocationTopic)
    if (isSameJson(before ?? [], after ?? [])) return
    if (after?.length) this.#byHistory.set(id, after)
    else this.#byHistory.delete(id)
    this.#current = undefined
    const { kind, peer } = subjectOf(id)
    if (kind === 'share') this.#topics.touch(peerTopic('service-intentions', peer))
  }
}
