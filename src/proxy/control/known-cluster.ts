/**
 * Stores which cluster the agent at an address belongs to, so that a proxy that restarts without a cached plan still refuses another one
 * (cluster-guard.ts). All proxies of a user share one file for each host and agent. It has no secret, and no failure to use it stops a proxy.
 */
import { readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import { messageOf } from '../../lib/errors.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import type { Logger } from '../../lib/log.ts'
import { makeCacheDirectory } from './cache.ts'

const Cluster = z.object({ trustDomain: z.string(), generation: z.number() })
export type Cluster = z.infer<typeof Cluster>

/** The name includes the host's, because hosts of different clusters may share a home directory, and their agents one loopback address. */
export function knownClusterFile(directory: string): string {
  return join(directory, `cluster-${encodeURIComponent(hostname())}.json`)
}

export class KnownCluster {
  readonly #directory: () => string | undefined
  readonly #logger: Logger
  /** The text that this process last saved or failed to save, so that an unchanged cluster costs no write and no further warning. */
  #saved: string | undefined

  /** `directory` returns the default cache directory for the present agent, or undefined if the user has no home directory. */
  constructor(directory: () => string | undefined, logger: Logger) {
    this.#directory = directory
    this.#logger = logger
  }

  get file(): string | undefined {
    const directory = this.#directory()
    return directory && knownClusterFile(directory)
  }

  load(): Cluster | undefined {
    try {
      return Cluster.parse(JSON.parse(readFileSync(this.file ?? '', 'utf8')))
    } catch {
      return undefined
    }
  }

  save(cluster: Cluster): void {
    const text = JSON.stringify(cluster)
    if (text === this.#saved) return
    this.#saved = text
    if (text === JSON.stringify(this.load())) return
    try {
      const { file } = this
      if (file === undefined) throw new Error('this user has no home directory')
      makeCacheDirectory(dirname(file))
      replaceFile(file, text, 0o600)
    } catch (error) {
      this.#logger.warn(
        { error: messageOf(error) },
        'cannot store the cluster of this proxy: after a restart it would join any cluster at this address; set --cache-dir to a directory of its user',
      )
    }
  }
}
