/** The leader's knowledge of why a peering does not work. `agent/diagnostics` turns it into problems. */
import type { DialFault } from '../../lib/dial/dial-fault.ts'

export interface CopyReport {
  atMs: number
}

export interface ServerFault extends DialFault {
  address: string
  /** Another address of the peer, which accepts connections. */
  acceptingAddress?: string | undefined
}

export interface PeeringHealth {
  /** Why the peer refuses the stream. */
  refusal?: 'deleted' | 'secret' | 'duplicate' | 'replaced' | undefined
  /** The message with which the last stream ended. */
  error?: string | undefined
  fault?: ServerFault | 'pending' | undefined
  needsToken: boolean
  /** Why this cluster refuses the peer's trust bundle, and (below) why the peer refuses this cluster's. */
  refusedBundle?: string | undefined
  refusedOwnBundle?: string | undefined
  /** Describes each resource that was too large or was refused. */
  lostUpdates: string[]
  isCopyActive: boolean
  copy?: CopyReport | undefined
  hasRefusedKeys?: boolean
  invitationExpiryMs?: number | undefined
}

/** The reason with which a bundle is refused. The peer gets it in a NACK, and compares it. */
export const refusedKeysText = 'its keys were refused, because a copy of the host may have them'
