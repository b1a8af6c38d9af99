/**
 * The state of a peering stream, its events and effects, and what can be read from the state: its status for operators, and when the next tick is
 * due. session.ts has the transitions.
 */
import type { StreamRefusal } from '../../../mesh/peering/peering-health.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { newDigestCheck, type DigestCheck } from './digest-check.ts'
import { newImportQueue, type Change, type ImportQueue } from './import-queue.ts'
import { newOutbox, type ExportedResources, type Outbox, type Oversized } from './outbox.ts'
import { newDigestReply, nextReadMs, type DigestReply } from './digest-reply.ts'
import type { Generations } from '../../../wire/peering/freshness.ts'

export type Role = 'acceptor' | 'dialer'

/** A heartbeat is sent every 15 s. A stream without a heartbeat or bulk data from the peer for 120 s is closed. */
export const heartbeatMs = 15_000
export const silenceMs = 120_000
/** A stream is closed when the peer reads nothing for this long while data waits. A message of 8 MiB at 30 KB/s takes less. */
export const stalledMs = 300_000

export interface Identity {
  role: Role
  /** The acceptor's id of this peering, sent as PeerID. */
  peerId: string
  /** The local name of the peer; never sent. */
  peerName: string
  /** Sent in Open by dialers; empty for acceptors. */
  streamSecret: string
  remote: { partition: string; datacenter: string; locality?: { region?: string; zone?: string } }
  /** This server's leadership term, which dialers send in Open. */
  term?: number
  generations?: Generations
  build?: string | undefined
  /** Acceptors only: no services pass in either direction until the peer's trust bundle is accepted. */
  isUnverified?: boolean | undefined
}

/** Monotonic time for ages, wall-clock time for dates. */
export interface Now {
  monoMs: number
  wallMs: number
}

/** State of a stream as shown to operators. Dates are wall-clock milliseconds. */
export interface SessionStatus {
  connected: boolean
  /** Wall clock minus monotonic clock, at the last step. */
  clockOffsetMs: number
  /** How far the peer's clock is ahead of this one. Undefined if it has not sent its time on this stream. */
  peerSkewMs?: number | undefined
  /** Whether the peer has sent at least one message on this stream. */
  alive: boolean
  importedServices: string[] | undefined
  exportedServices: string[] | undefined
  /** Whether some received resources are not durable yet, though readers may see them. */
  storing: boolean
  lastHeartbeatMs: number | undefined
  /** When the last heartbeat or resource arrived. Unlike in Consul, a stream that fails does not set it. */
  lastReceiveMs: number | undefined
  lastSendMs: number | undefined
  /** The last refusal by the peer; cleared when it accepts a resource of the same type. */
  lastNack: (Status & { atMs: number; url: string }) | undefined
  /** The last refusal of a peer's resource; cleared when that resource is accepted. */
  lastRefusal: { atMs: number; url: string; id: string; message: string } | undefined
  /** Why the peer's trust bundle is currently refused; undefined if it is not refused. */
  refusedBundle: Status | undefined
  /** The last trust bundle of this cluster that the peer has acknowledged, encoded. */
  acknowledgedBundle?: Uint8Array | undefined
  oversized: Oversized[]
  /** Freshness of what was imported. */
  digestCheck: DigestCheck
  /** Why the stream ended; undefined while it runs and after a regular end. */
  error: (Omit<Status, 'code'> & { atMs: number }) | undefined
}

export interface SessionState {
  readonly identity: Identity
  phase: 'new' | 'open' | 'closing' | 'closed'
  /** Set while the stream waits for the trust bundle of an unverified peer. It has the last deferred message of each kind. */
  unverified: { marked: boolean; deferred: Map<string, ReplicationMessage> } | undefined
  outbox: Outbox
  importQueue: ImportQueue
  /** Whether reading is paused because the import queue is full. It is never paused because of unsent data. */
  holding: boolean
  digestReply: DigestReply
  status: SessionStatus
  /** Since when the transport has had unwritten data; Infinity when it has none. */
  untakenSinceMs: number
  lastStepMs: number
  nextHeartbeatMs: number
  silentSinceMs: number
  graceEndMs: number
}

export type Event =
  /** The stream is up. For an acceptor, this means that the Open was accepted; `marked` is then true if the dialer supports digests. */
  | { type: 'opened'; marked?: boolean }
  | { type: 'message'; message: ReplicationMessage }
  /** The exported resources changed. */
  | { type: 'exports-changed'; exported: ExportedResources }
  /** The result of `read-exports`. */
  | { type: 'exports-read'; exported: ExportedResources }
  /**
   * The result of an audit of the store, as lower-case names: `held` are the peer's services in the store, and `altered` those that differ
   * from what was written. This event precedes a message with a digest. Without an audit, the digest is compared with what was written.
   */
  | { type: 'audited'; altered: readonly string[]; held: readonly string[] }
  | { type: 'stored'; ticket: number; error?: StoreError }
  /** The transport has written everything. */
  | { type: 'drained' }
  /** `sinceDataMs` is the time since the connection last received bulk data, behind which heartbeats may be queued. */
  | { type: 'tick'; sinceDataMs?: number }
  /** The operator deleted this peering. */
  | { type: 'terminate' }
  /** This agent is shutting down; the peering stays. */
  | { type: 'leave' }
  /** The peer finished sending, or the stream broke with `error`. */
  | { type: 'ended'; error?: Status }

export interface Status {
  code: number
  message: string
  /** Why an isthmus acceptor refuses the stream. */
  refusal?: StreamRefusal
}

/** Why a resource was not stored. A plain text is sent with the code `internal`, as in Consul. */
export type StoreError = string | Status

export type Effect =
  | { type: 'send'; message: ReplicationMessage }
  /** Store the change, then send `stored`. */
  | { type: 'store'; ticket: number; change: Change }
  /** Read the exports from up-to-date tables, then send `exports-read`. No digest is sent until then. */
  | { type: 'read-exports' }
  /** The peer deleted this peering: mark it and delete its data. */
  | { type: 'terminated' }
  /** For dialers only: close the sending side (END_STREAM). */
  | { type: 'half-close' }
  /** The stream is over: an acceptor sends this status, a dialer cancels the call. */
  | { type: 'close'; status: Status }
  /** Write a log line. */
  | { type: 'notice'; message: string; fields: Record<string, unknown> }

/** `previous` is the status of the stream before this one. Its values are shown until newer ones arrive. */
export function newSession(identity: Identity, now: Now, previous?: SessionStatus): SessionState {
  if (previous) followClock(previous, now)
  return {
    identity,
    phase: 'new',
    unverified: undefined,
    outbox: newOutbox(),
    importQueue: newImportQueue(),
    holding: false,
    digestReply: newDigestReply(),
    untakenSinceMs: Infinity,
    lastStepMs: now.monoMs,
    nextHeartbeatMs: now.monoMs + heartbeatMs,
    silentSinceMs: now.monoMs,
    graceEndMs: Infinity,
    status: {
      importedServices: undefined,
      exportedServices: undefined,
      lastHeartbeatMs: undefined,
      lastReceiveMs: undefined,
      lastSendMs: undefined,
      refusedBundle: undefined,
      clockOffsetMs: now.wallMs - now.monoMs,
      ...previous,
      connected: false,
      alive: false,
      peerSkewMs: undefined,
      storing: false,
      oversized: [],
      digestCheck: newDigestCheck(now, previous?.digestCheck),
      // A new stream sends everything again, so refusals will repeat if they still apply.
      lastNack: undefined,
      lastRefusal: undefined,
      error: undefined,
    },
  }
}

/** Smaller corrections of the wall clock do not move dates. */
const clockStepMs = 1000

/** Shifts the status dates when the wall clock was set. Otherwise the last heartbeat of a dead peer could lie in the future for days. */
export function followClock(status: SessionStatus, { monoMs, wallMs }: Now): void {
  const stepMs = wallMs - monoMs - status.clockOffsetMs
  if (Math.abs(stepMs) < clockStepMs) return
  status.clockOffsetMs += stepMs
  if (status.peerSkewMs !== undefined) status.peerSkewMs -= stepMs
  for (const date of ['lastHeartbeatMs', 'lastReceiveMs', 'lastSendMs'] as const) {
    const before = status[date]
    if (before !== undefined) status[date] = before + stepMs
  }
}

/**
 * Estimates the peer's clock skew. The peer read its clock at some time between the request and now. The smallest skew that fits this
 * interval is used, so that a slow link does not look like skew.
 */
export function compareClocks(status: SessionStatus, peerMs: number | undefined, requestedMs: number | undefined, now: Now): void {
  if (peerMs === undefined || requestedMs === undefined) return
  const leastMs = peerMs - now.wallMs
  status.peerSkewMs = Math.max(leastMs, Math.min(0, leastMs + now.monoMs - requestedMs))
}

/** When the next `tick` is due, in monotonic time. */
export function nextTickMs(state: SessionState): number {
  if (state.phase === 'open') {
    const { nextRequestMs } = state.status.digestCheck
    const silentMs = state.holding ? Infinity : state.silentSinceMs + silenceMs
    return Math.min(state.nextHeartbeatMs, silentMs, state.untakenSinceMs + stalledMs, nextReadMs(state.digestReply), nextRequestMs)
  }
  return state.phase === 'closing' ? state.graceEndMs : Infinity
}
