/** The latest value of one view, encoded once for all its readers. A list of rows also keeps its recent changes. */
import { createHash, randomUUID } from 'node:crypto'
import type { Row } from '../../../../wire/views/ui-views.ts'

/** Number of changes kept for incremental updates. A reader that has missed more gets the whole list. */
const keptChanges = 16

export interface ViewState {
  /** Empty until the first value is set. */
  readonly version: string
  set(value: unknown): void
  /** Returns a `ViewUpdate` as JSON, which brings a reader from `version` to the current version. */
  since(version: string): string
}

export function versionOf(text: string): string {
  return createHash('sha256').update(text).digest('base64url').slice(0, 16)
}

export class ValueState implements ViewState {
  version = ''
  #text = ''

  set(value: unknown): void {
    this.#text = JSON.stringify(value)
    this.version = versionOf(this.#text)
  }

  since(): string {
    return `{"version":"${this.version}","value":${this.#text}}`
  }
}

export class RowsState implements ViewState {
  /** Random, so that versions of other servers and tokens never match. */
  version = randomUUID()
  readonly #rows = new Map<string, Row>()
  /** The ids that changed after each earlier version, oldest first. */
  readonly #changes: { after: string; ids: string[] }[] = []
  #whole: string | undefined

  set(rows: readonly Row[]): void {
    const ids: string[] = []
    for (const row of rows) {
      const before = this.#rows.get(row.id)
      if (before === row) continue
      if (before === undefined || JSON.stringify(before) !== JSON.stringify(row)) ids.push(row.id)
      this.#rows.set(row.id, row)
    }
    if (this.#rows.size > rows.length) {
      const present = new Set(rows.map(row => row.id))
      for (const id of this.#rows.keys()) if (!present.has(id) && this.#rows.delete(id)) ids.push(id)
    }
    if (ids.length === 0) return
    if (this.#changes.push({ after: this.version, ids }) > keptChanges) this.#changes.shift()
    this.version = randomUUID()
    this.#whole = undefined
  }

  since(known: string): string {
    const { version } = this
    const at = this.#changes.findIndex(each => each.after === known)
    if (at === -1) return (this.#whole ??= JSON.stringify({ version, value: [...this.#rows.values()] }))
    const ids = [...new Set(this.#changes.slice(at).flatMap(each => each.ids))]
    return JSON.stringify({ version, put: ids.flatMap(id => this.#rows.get(id) ?? []), removed: ids.filter(id => !this.#rows.has(id)) })
  }
}
