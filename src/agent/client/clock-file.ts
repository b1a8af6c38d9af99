/**
 * Stores a client agent's estimate of the cluster's time. If the agent restarts while no server is reachable, expired tokens and shares
 * then stay expired, even if the host's clock was set back.
 */
import { readFileSync } from 'node:fs'
import { verifiedText, withChecksum } from '../../lib/text/checked-json.ts'
import type { Clock } from '../../lib/clock.ts'
import { negligibleSkewMs, SavedClock, type ClusterClock } from '../../lib/time/cluster-clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import { PeriodicTask } from '../lib/periodic-task.ts'
import type { ServerLink } from './link/server-link.ts'

const writeEveryMs = 10_000

interface ClockFileOptions {
  path: string
  clusterClock: ClusterClock
  link: Pick<ServerLink, 'isUp'>
  clock: Clock
  logger: Logger
}

export class ClockFile {
  readonly #options: ClockFileOptions
  readonly #task: PeriodicTask
  #offsetMs = 0
  /** Whether the time in the file was saved without a connection to a server. */
  #isUnconfirmed = false

  /** Restores the clock from the file. */
  constructor(options: ClockFileOptions) {
    this.#options = options
    const saved = read(options.path)
    if (saved) options.clusterClock.restore(saved)
    this.#isUnconfirmed = saved !== undefined
    this.#task = new PeriodicTask({ everyMs: writeEveryMs, clock: options.clock, logger: options.logger }, () => this.#write())
  }

  close(): void {
    this.#task.stop()
    this.#write()
  }

  /**
   * Saves the clock. While a server is connected, only a changed offset needs a write, because the server's updates remove expired items
   * from this agent's other files.
   */
  #write(): void {
    const { path, clusterClock, link, logger } = this.#options
    const saved = clusterClock.save()
    if (link.isUp && !this.#isUnconfirmed && Math.abs(saved.offsetMs - this.#offsetMs) < negligibleSkewMs) return
    try {
      replaceFile(path, withChecksum(JSON.stringify(saved)), 0o600, { durable: false })
      this.#offsetMs = saved.offsetMs
      this.#isUnconfirmed = !link.isUp
    } catch (error) {
      logger.debug({ path, error: messageOf(error) }, "cannot store the cluster's time; retrying")
    }
  }
}

/** Returns undefined if the file is missing or damaged. The host's clock is then used until a server responds. */
function read(path: string): SavedClock | undefined {
  try {
    return SavedClock.parse(JSON.parse(verifiedText(readFileSync(path))))
  } catch {
    return undefined
  }
}
