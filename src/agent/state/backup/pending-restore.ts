/**
 * The archive of a restore in progress, in the data directory, so that the next start can complete the restore after a crash. The file is sealed
 * with the cluster key, because an archive may contain secrets and keys. Its first line is the request; each other line is a part of the archive.
 */
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { replaceSecretFile } from '../../../lib/host/replace-file.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import type { SealedStore } from '../store/sealed-store.ts'

export interface PendingRequest {
  /** When the restore started. It equals the time in the store's restore record, unless another restore has begun since. */
  startedMs: number
  /** The credentials of the restore's caller: proof of the cluster key, and a management token. */
  hasKey: boolean
  isManagement: boolean
  withDeleted?: boolean | undefined
}

const fileName = 'restore-pending'

export class PendingRestore {
  readonly #store: Pick<SealedStore, 'seal'>
  readonly #path: string

  constructor(store: Pick<SealedStore, 'seal' | 'keyFile'>) {
    this.#store = store
    this.#path = join(dirname(store.keyFile), fileName)
  }

  async save(request: PendingRequest, archive: readonly Buffer[]): Promise<void> {
    const parts = [Buffer.from(JSON.stringify(request)), ...archive]
    const lines = await mapInSlices(parts, part => this.#store.seal.seal(part, fileName))
    await replaceSecretFile(this.#path, lines.join('\n'))
  }

  /** Reads the pending restore. Returns undefined without the file, and throws if it is damaged. */
  load(): { request: PendingRequest; archive: Buffer[] } | undefined {
    if (!existsSync(this.#path)) return undefined
    const [first, ...archive] = readFileSync(this.#path, 'latin1')
      .split('\n')
      .map(line => {
        const part = this.#store.seal.open(line, fileName)
        if (!part) throw new Error(`${this.#path} is damaged`)
        return part
      })
    return { request: JSON.parse(first!.toString()) as PendingRequest, archive }
  }

  remove(): void {
    for (const path of [this.#path, `${this.#path}.new`]) if (existsSync(path)) rmSync(path)
  }
}
