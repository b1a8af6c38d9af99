/** Applies the file of `isthmus up --apply` whenever it changes. It runs in the agent's process, as a client of the agent's API. */
import { setTimeout as delay } from 'node:timers/promises'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { Host } from '../up/host.ts'
import { parseAccessFile, readAccessText } from './access-file.ts'
import { recordFailures } from './applied-record.ts'
import { reconcile } from './reconcile.ts'

/** The file is polled, because Kubernetes and editors replace it or its directory. */
const pollMs = 1000
const retryMs = { first: 2000, longest: 30_000 }

/** Resolves after `stopped`, once a run in progress has ended. */
export async function followFile(directory: string, logger: Logger, stopped: AbortSignal): Promise<void> {
  let seen: string | undefined
  let last = { version: '', problems: '', waitMs: 0, retryAtMs: Infinity }
  const look = async () => {
    const host = new Host(directory)
    const { apply: path, applied } = host.settings
    if (!path || !applied) return
    const reading = readAccessText(path)
    const [before, version] = [seen, `${path} ${await reading.catch(messageOf)}`]
    seen = version
    const isRetry = version === last.version
    // A file that is still being written may lack the lines that limit a share.
    if (version !== before || (isRetry && performance.now() < last.retryAtMs)) return
    const problems = (await applyText(host, path, reading, isRetry, logger)).join(' ')
    if (problems && problems !== last.problems) logger.warn({ path, problems }, 'the file is not applied completely; retrying')
    const waitMs = isRetry ? Math.min(last.waitMs * 1.5, retryMs.longest) : retryMs.first
    last = { version, problems, waitMs, retryAtMs: problems ? performance.now() + waitMs : Infinity }
  }
  while (await delay(pollMs, true, { signal: stopped }).catch(() => false))
    await look().catch((error: unknown) => logger.debug({ error: messageOf(error) }, 'cannot read the settings of this host; retrying'))
}

/** Returns the problems that a retry may solve. */
async function applyText(host: Host, path: string, reading: Promise<string>, isRetry: boolean, logger: Logger): Promise<string[]> {
  try {
    const { Diff, Warnings, Failures, Waiting } = await reconcile(host.client(), path, parseAccessFile(await reading, path), { isRetry })
    if (Diff.length > 0) logger.warn({ path, changes: Diff, warnings: Warnings }, 'the file has changed what is open')
    return [...Failures, ...Waiting]
  } catch (error) {
    const failures = [`The last state stays: ${messageOf(error)}`]
    await recordFailures(host.client(), path, failures).catch(() => {})
    return failures
  }
}
