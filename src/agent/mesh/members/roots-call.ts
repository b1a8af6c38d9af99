/**
 * Announces changes of the CA's roots to client agents, and records which roots each agent has. A staged root is activated only after these
 * records show that the agents have it.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { KnownRoots, rootsDigest, rootsWaitMs } from '../../../wire/cluster/node-link.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { asJson, parsed } from './call-body.ts'
import type { NodeCall } from './joined-node.ts'
import type { NodeRecords } from './node-records.ts'

export function rootsCall(ca: Pick<CertificateAuthority, 'roots' | 'onRootsChanged'>, records: NodeRecords, clock: Clock): NodeCall {
  const current = () => rootsDigest(ca.roots().value.roots.map(root => root.rootCert))
  return async (body, from, signal) => {
    const { digest } = parsed(KnownRoots, body)
    // Only the current digest is stored, so an agent cannot cause writes at will.
    if (digest === current()) await records.amend(from.id, { roots: digest })
    const changed = new AbortController()
    const stop = () => changed.abort()
    const listener = ca.onRootsChanged(stop)
    signal.addEventListener('abort', stop)
    if (digest === current() && !signal.aborted) await pause(clock, rootsWaitMs, changed.signal)
    listener.close()
    return asJson({ digest: current() })
  }
}
