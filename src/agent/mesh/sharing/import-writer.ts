/** Stores the edits of the operations `import` and `unimport`, and collects their differences. */
import { type ImportedServices, normaliseImports } from '../../../mesh/config/imported-services.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { type StoredImports, importDiff } from '../../../mesh/sharing/import-items.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { ChangeView } from '../../state/catalog/entries/change-view.ts'
import type { Revision } from '../../state/catalog/entries/item-writer.ts'
import { withRevocations } from './share-diff.ts'
import type { Alongside } from '../../state/catalog/pending-changes.ts'

export interface ImportOutcome {
  differences: Difference[]
  /** The changed entries as they are now, or would be after a dry run. */
  entries: ImportedServices[]
}

interface StoreOptions {
  review?: ((differences: Difference[]) => void) | undefined
  alongside?: () => Alongside
  /** Returns what the `edited` entries do to the revocations. */
  revise: (edited: readonly ImportedServices[], view: ChangeView) => Revision
}

export class ImportWriter {
  readonly #configEntries: ConfigEntries
  readonly #isDryRun: boolean | undefined
  readonly #differences: Difference[] = []
  readonly #entries = new Map<string, ImportedServices>()

  constructor(configEntries: ConfigEntries, isDryRun: boolean | undefined) {
    this.#configEntries = configEntries
    this.#isDryRun = isDryRun
  }

  get outcome(): ImportOutcome {
    return { differences: this.#differences, entries: [...this.#entries.values()] }
  }

  /**
   * Stores the entries that `edit` changes, in one transaction. `edit` is called again after a concurrent change, and also sees the earlier
   * edits of a dry run. `review` may throw to refuse the differences.
   */
  async store(edit: (stored: StoredImports) => ImportedServices[], { review, alongside, revise }: StoreOptions): Promise<void> {
    let attempt: ImportOutcome = { differences: [], entries: [] }
    const compute = (view: ChangeView) => {
      const present = (name: string) => (this.#isDryRun && this.#entries.get(name)) || view.entry('imported-services', name)
      const edits = edit(present)
        .map(normaliseImports)
        .map(entry => ({ entry, differences: importDiff(present(entry.name), entry) }))
        .filter(each => each.differences.length > 0)
      attempt = { differences: edits.flatMap(each => each.differences), entries: edits.map(each => each.entry) }
      return { ...revise(attempt.entries, view), entries: attempt.entries }
    }
    const { revocations } = await this.#configEntries.items.changeImports(compute, {
      isDryRun: this.#isDryRun,
      alongside,
      review: review && (each => review(withRevocations(attempt.differences, each.revocations))),
    })
    this.#differences.push(...withRevocations(attempt.differences, revocations))
    for (const entry of attempt.entries) this.#entries.set(entry.name, entry)
  }
}
