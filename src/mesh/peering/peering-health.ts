/** The leader's knowledge of why a peering does not work. `agent/operations/diagnostics` turns it into problems. */
import type { DialFault } from '../../lib/dial/dial-fault.ts'

export interface CopyReport {
  atMs: number
}

export interface ServerFault extends DialFault {
  address: string
  /** Another address of the peer, which accepts connections. */
  acceptingAddress?: string | undefined
}

export const streamRefusals = ['deleted', 'secret', 'duplicate', 'replaced', 'held'] as const
export type StreamRefusal = (typeof streamRefusals)[number]

export interface BundleRefusal {
  text: string
  /** Set for the causes that have their own advice: the keys may have been copied, or the trust domain belongs to another peer. */
  cause: 'refused-keys' | 'other-peer' | undefined
}

export interface PeeringHealth {
  /** Why the peer refuses the stream. */
  refusal?: StreamRefusal | undefined
  /** The message with which the last stream ended. */
  error?: string | undefined
  fault?: ServerFault | 'pending' | undefined
  needsToken: boolean
  /** Why this cluster refuses the peer's trust bundle, and (below) why the peer refuses this cluster's. */
  refusedBundle?: BundleRefusal | undefined
  refusedOwnBundle?: BundleRefusal | undefined
  /** Describes each resource that was too large or was refused. */
  lostUpdates: string[]
  isCopyActive: boolean
  copy?: CopyReport | undefined
  hasRefusedKeys?: boolean
  invitationExpiryMs?: number | undefined
}
