/**
 * Activates a staged root (one that is in the trust bundle but does not sign yet) once all peers, client agents and proxies have it. This
 * runs on the leader, which holds the peer streams.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { actingAs } from '../../lib/actor.ts'
import type { CertificateAuthority } from './authority.ts'

const lookEveryMs = 2000
/** A peer acknowledges a trust bundle when it has stored it. Its proxies get this long to apply it. */
const settleMs = 5000

interface ActivationParts {
  ca: CertificateAuthority
  awaited: (signal: AbortSignal) => Promise<string[]>
  isLeading: () => boolean
  clock: Clock
  logger: Logger
}

export function activateStagedRoots({ ca, awaited, isLeading, clock, logger }: ActivationParts): { close(): void } {
  const closing = new AbortController()
  const { signal } = closing
  const staged = () => (signal.aborted ? undefined : ca.roots().value.roots.find(root => root.isStaged))
  const look = async (id: string) => {
    ca.awaited = await awaited(signal)
    if (ca.awaited.length > 0 || signal.aborted) return
    await pause(clock, settleMs, signal)
    if (staged()?.id === id) await actingAs({ operation: 'ca rotation' }, () => ca.activate(id))
  }
  let isRunning = false
  const run = async () => {
    if (isRunning) return
    isRunning = true
    for (let root = staged(); root; root = staged()) {
      if (isLeading())
        await look(root.id).catch((error: unknown) =>
          logger.warn({ error: messageOf(error) }, 'activating the staged CA root failed; retrying'),
        )
      if (staged()) await pause(clock, lookEveryMs, signal)
    }
    ca.awaited = []
    isRunning = false
  }
  const listener = ca.onRootsChanged(() => void run())
  void run()
  return {
    close() {
      listener.close()
      closing.abort()
    },
  }
}
