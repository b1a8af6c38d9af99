/** The rows of GET /v1/isthmus/revocations. */
import { commandsIn } from '../../lib/text/advice.ts'
import { originOfKey } from '../../mesh/authorization/effective-access.ts'
import type { Calls, Revocation } from '../../mesh/revocation/revocation.ts'
import { reopenCommand, revokedCallsText } from '../../mesh/access/revocation-text.ts'

export const revocationsPath = '/v1/isthmus/revocations'

/** Any name may be `*`. Without `Peer` and `Partition`, the caller is of the service's own partition. */
interface CallsRow {
  Service: string
  Peer?: string | undefined
  Partition?: string | undefined
  Caller: string
}

export interface RevocationRow extends CallsRow {
  /** `share` for calls to a local service, and `import` for calls to a peer's. */
  Kind: 'share' | 'import'
  /** The calls within a wildcard that are not revoked. */
  Except: CallsRow[]
  /** Both are absent for a revocation of release 0.6.0 or earlier. The user's name is a claim of the client. */
  By?: string | undefined
  At?: string | undefined
  /** The calls, for people. */
  Text: string
  /** The words of the command that lifts the revocation. */
  Command: string[]
}

export function revocationRow(revocation: Revocation, partition: string): RevocationRow {
  const rowOf = ({ service, peer: origin, caller }: Calls): CallsRow => {
    const { peer: Peer, partition: Partition } = originOfKey(origin)
    return { Service: service, Peer, Partition, Caller: caller }
  }
  const { kind: Kind, except = [], by: By, at: At } = revocation
  const Command = commandsIn(reopenCommand(revocation, revocation, partition))![0]!
  return { Kind, ...rowOf(revocation), Except: except.map(rowOf), By, At, Text: revokedCallsText(revocation), Command }
}
