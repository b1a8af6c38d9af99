/**
 * The names whose `service-defaults` list ports. Every sidecar gets them, so they have a topic of their own, which a change of another
 * field does not wake. The topic has the index of all those entries, because an index must follow from the store alone.
 */
import { isSameJson } from '../../../../lib/collections/same-json.ts'
import type { ServiceDefaults } from '../../../../mesh/config/config-entry.ts'
import { virtualPortsIn } from '../../../../mesh/plan/port-tables.ts'
import type { NamedPorts } from '../../../../mesh/snapshot/snapshot.ts'
import type { Reading, Topics } from './topics.ts'

const topic = 'virtual-ports/all'

export class VirtualPortTable {
  readonly #topics: Topics
  readonly #entries: () => readonly ServiceDefaults[]
  #all: NamedPorts[] | undefined

  constructor(topics: Topics, entries: () => readonly ServiceDefaults[]) {
    this.#topics = topics
    this.#entries = entries
    topics.delegate('virtual-ports', () => topics.indexOf('config/service-defaults'))
  }

  read(): Reading<NamedPorts[]> {
    return this.#topics.read((this.#all ??= virtualPortsIn(this.#entries())), topic)
  }

  /** Call it for every change of a `service-defaults` entry. */
  changed([before, after]: readonly (ServiceDefaults | undefined)[]): void {
    if (isSameJson(before?.virtualPorts, after?.virtualPorts)) return
    this.clear()
    this.#topics.touch(topic)
  }

  clear(): void {
    this.#all = undefined
  }
}
