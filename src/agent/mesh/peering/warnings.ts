/** Warnings of a peering for operators: what is missing or refused, and what to do about it. */
import { listed } from '../../../lib/text/listed.ts'
import type { BundleRefusal, StreamRefusal } from '../../../mesh/peering/peering-health.ts'
import type { Peering, PeeringFreshness } from '../../../mesh/peering/peering.ts'
import { messageLimits, grpcCodes } from '../../../wire/peering/peer-stream.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { SessionStatus, Status } from './session-state.ts'

type StreamError = Omit<Status, 'code'>

/** Classifies the peer's refusal of a stream. Consul sends no `refusal`, so only its fixed texts tell. */
export function streamRefusal({ refusal, message }: StreamError): StreamRefusal | undefined {
  if (refusal) return refusal
  if (/unknown PeerID|marked as deleted/.test(message)) return 'deleted'
  if (/invalid peering stream secret|must be re-established/.test(message)) return 'secret'
  return message.includes('there is an active stream') ? 'duplicate' : undefined
}

/** Classifies the refusal of a trust bundle. */
export function bundleRefusal({ code, message: text }: Status): BundleRefusal {
  if (code === grpcCodes.permissionDenied) return { text, cause: 'refused-keys' }
  return { text, cause: code === grpcCodes.alreadyExists ? 'other-peer' : undefined }
}

const refusalAdvice = {
  deleted: '; it was deleted there: delete it here, or establish it again with a new token',
  secret: '; establish it again with a new token',
  duplicate: '; if that lasts, a copy of this server is running: stop one of the two',
  replaced: '',
  held: '; "isthmus status" there names the command',
}

/** The next step, for errors that only an operator can resolve. */
function adviceOn(error: StreamError): string {
  const refusal = streamRefusal(error)
  if (refusal) return refusalAdvice[refusal]
  return isDateError(error.message) ? '; check the clock of this server and of the peer' : ''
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
  return `two servers connect with the secret of ${name}, as when a machine was cloned; both can make and receive calls. Ask its operator to stop the copy; if the copy is not theirs, refuse the former keys: isthmus invite ${name} --new-keys`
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
  if (!status.connected && status.error) warnings.push(`the stream to the peer ended: ${status.error.message}${adviceOn(status.error)}`)
  if (status.refusedBundle !== undefined) {
    warnings.push(
      `the trust bundle of the peer is refused: ${status.refusedBundle.message}; its services cannot be called until its operator changes that`,
    )
  }
  warnings.push(...lostUpdates(status))
  // Services that are still being stored or deleted are not missing.
  const empty = status.storing || !status.importedServices ? [] : withoutInstances(status.importedServices, peer, tables)
  if (empty.length > 0) {
    warnings.push(
      `exported by the peer, but no instance was received: ${listed(empty)}; not registered there, or too large to be sent: its operator sees which`,
    )
  }
  return warnings
}

const emptyByList = new WeakMap<readonly string[], { index: number; names: string[] }>()

/** The result is cached until the peer's list or its instances change, because `why` reads the peering for each service. */
function withoutInstances(imported: readonly string[], peer: string, tables: Tables): string[] {
  const index = tables.indexOf([`imported/${peer}`])
  if (emptyByList.get(imported)?.index !== index)
    emptyByList.set(imported, { index, names: imported.filter(name => tables.instances(name, peer).value.length === 0) })
  return emptyByList.get(imported)!.names
}

export function* lostUpdates({ oversized, lastNack, lastRefusal, refusedBundle }: SessionStatus): Generator<string> {
  for (const { id, bytes } of oversized)
    yield `${id} is not exported: its definitions take ${bytes} bytes and a message at most ${messageLimits.sent}; register fewer or smaller instances under this name`
  if (lastNack) yield `the peer refused the last update: ${lastNack.message}`
  if (lastRefusal && lastRefusal.message !== refusedBundle?.message) yield `refused ${lastRefusal.id} from the peer: ${lastRefusal.message}`
}
