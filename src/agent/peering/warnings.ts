/** Warnings of a peering for operators: what is missing or refused, and what to do about it. */
import { listed } from '../../lib/text/listed.ts'
import type { Peering, PeeringFreshness } from '../../mesh/peering/peering.ts'
import { messageLimits } from '../../wire/peer-stream.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { SessionStatus } from './session-state.ts'

/** The next step, for errors that only an operator can resolve. */
function adviceOn(error: string): string {
  if (/unknown PeerID|marked as deleted/.test(error))
    return '; it was deleted there: delete it here, or establish it again with a new token'
  if (/invalid peering stream secret|must be re-established/.test(error)) return '; establish it again with a new token'
  if (error.includes('there is an active stream')) return '; if that lasts, a copy of this server is running: stop one of the two'
  return isDateError(error) ? '; check the clock of this server and of the peer' : ''
}

/** Whether an error is about a certificate's validity period. gRPC reports a failed handshake only as a message. */
export function isDateError(error: string): boolean {
  return /certificate (?:is not yet valid|has expired)/.test(error)
}

/** Returns the warning for a peering whose secrets were lost, by a restore without the cluster key or by the loss of that key. */
export function tokenWarning({ name, peerId = '' }: Peering): string {
  const step =
    peerId === ''
      ? `generate a token here (isthmus peering generate-token --name ${name}) and establish it on the peer`
      : `have the peer generate a token, and establish it here (isthmus peering establish --name ${name} --peering-token TOKEN)`
  return `the secrets of this peering are lost, so it needs a new token: ${step}`
}

export function duplicateWarning({ name }: Peering): string {
  return `two servers connect with the secret of ${name}, as when a machine was cloned; both can make and receive calls. Ask its operator to stop the copy; if the copy is not theirs, run: isthmus peering offboard --name ${name}`
}

export function warningsOf(
  status: SessionStatus | undefined,
  peer: string,
  tables: Tables,
  freshness: PeeringFreshness | undefined,
): string[] {
  if (!status) return []
  const warnings: string[] = []
  if (freshness?.state === 'FROZEN') {
    const since = freshness.ageMs === null ? 'since this agent started' : `for ${Math.round(freshness.ageMs / 1000)}s`
    warnings.push(
      `the peer is connected, yet has not confirmed all that it exports ${since}; imported data may be stale: check for rejected resources here, or ask its operator to check the agent`,
    )
  }
  if (!status.connected && status.error)
    warnings.push(`the stream to the peer ended: ${status.error.message}${adviceOn(status.error.message)}`)
  for (const { id, bytes } of status.oversized) {
    warnings.push(
      `${id} is not exported: its definitions take ${bytes} bytes and a message at most ${messageLimits.sent}; register fewer or smaller instances under this name`,
    )
  }
  if (status.refusedBundle !== undefined) {
    warnings.push(
      `the trust bundle of the peer is refused: ${status.refusedBundle}; its services cannot be called until its operator changes that`,
    )
  }
  const { lastNack, lastRefusal } = status
  if (lastNack) warnings.push(`the peer refused the last update: ${lastNack.message}`)
  if (lastRefusal && lastRefusal.message !== status.refusedBundle)
    warnings.push(`refused ${lastRefusal.id} from the peer: ${lastRefusal.message}`)
  // Services that are still being stored or deleted are not missing.
  const imported = status.storing ? [] : (status.importedServices ?? [])
  const empty = imported.filter(name => tables.instances(name, peer).value.length === 0)
  if (empty.length > 0) {
    warnings.push(
      `exported by the peer, but no instance was received: ${listed(empty)}; not registered there, or too large to be sent: its operator sees which`,
    )
  }
  return warnings
}
