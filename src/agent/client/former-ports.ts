/**
 * Remembers the port that the agent assigned to each sidecar, even after its deregistration. While no server is reachable, the sidecar and
 * its callers use cached snapshots, so it must get the same port again.
 */
import { readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import * as z from 'zod'
import { verifiedText, withChecksum } from '../../lib/text/checked-json.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { makeDirectory } from '../lib/make-directory.ts'
import { replaceSecretFile } from '../../lib/host/replace-file.ts'
import type { PortHistory } from '../nodes/local/sidecar-ports.ts'

const Saved = z.array(z.tuple([z.string(), z.number()]))

export class FormerPorts implements PortHistory {
  readonly ports: Map<string, number>
  readonly #path: string | undefined
  readonly #logger: Logger
  #written = Promise.resolve()

  /** Without `path`, the ports are remembered in memory only. */
  constructor(path: string | undefined, logger: Logger) {
    this.#path = path
    this.#logger = logger
    this.ports = new Map(path === undefined ? [] : read(path))
  }

  note(id: string, port: number): void {
    const isKnown = this.ports.get(id) === port
    for (const [other, each] of this.ports) if (other === id || each === port) this.ports.delete(other)
    this.ports.set(id, port)
    if (!isKnown) this.#written = this.#written.then(() => this.#write())
  }

  close(): Promise<void> {
    return this.#written
  }

  async #write(): Promise<void> {
    const path = this.#path
    if (path === undefined) return
    try {
      makeDirectory(dirname(path))
      await replaceSecretFile(path, withChecksum(JSON.stringify([...this.ports])))
    } catch (error) {
      this.#logger.warn({ path, error: messageOf(error) }, 'cannot persist sidecar ports; they may change after a restart')
    }
  }
}

/** Ignores a missing or damaged file: the only consequence is that ports may change. */
function read(path: string): z.infer<typeof Saved> {
  try {
    return Saved.parse(JSON.parse(verifiedText(readFileSync(path))))
  } catch {
    return []
  }
}
