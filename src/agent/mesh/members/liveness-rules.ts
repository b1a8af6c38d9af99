/**
 * Decides which nodes count as lost, and which are removed. The rules have no timers: the caller calls `beat` periodically, with the time
 * that has passed. They count only the time in which this process could hear from nodes, so that a server whose host slept or whose event
 * loop was blocked does not declare nodes lost.
 */
import { isPause, isStall, reconnectGraceMs } from '../../../lib/time/process-pause.ts'
import type { Member } from './members.ts'
import { aloneView, type ServerView } from './server-view.ts'

/** The fields of a member that the rules use. */
export type MemberFacts = Pick<Member, 'id' | 'state' | 'changedAt' | 'server' | 'isServer'>

export const livenessTimes = {
  /** The interval at which the caller must call `beat`. */
  beatMs: 1000,
  /** A node is lost when it has not been heard for this long after its connection broke. */
  lostAfterMs: 10_000,
  /** How long a stopped agent has to restart before its node leaves. */
  restartMs: 15_000,
  /**
   * After a server start or pause, at most this fraction of the nodes (at least one) is declared lost per `limitMs`. The limit applies
   * until no more than this fraction is still missing.
   */
  limitShare: 0.1,
  limitMs: 60_000,
  /** A node is removed only after this server has itself seen it lost or left for this long, even if the wall clock says that it is due. */
  rememberMs: 3_600_000,
} as const

interface Missing {
  /** When the node was last heard, or could first have connected. */
  sinceMs: number
  lostAtMs: number
  /** True if declaring the node lost is subject to `limitShare`. */
  isLimited: boolean
  isDeclared: boolean
}

/** The state changes that one call of `beat` requests, as node ids. Later calls repeat each change until the member records show it. */
export interface Verdicts {
  alive: string[]
  lost: string[]
  forgotten: string[]
  /** Nodes that are still connected but are no longer members. */
  removed: string[]
}

export class LivenessRules {
  readonly #reconnectTimeoutMs: number
  /** The clock of the rules. It advances only while this process can hear from nodes. */
  #nowMs = 0
  readonly #connections = new Map<string, Set<object>>()
  readonly #missing = new Map<string, Missing>()
  /** Nodes that are lost or have left: since when (wall clock), and until when their records are retained. */
  readonly #remembered = new Map<string, { changedAt: number; untilMs: number }>()
  /** Connected nodes that were not members at the last beat. */
  #strangers = new Set<string>()
  /** End of the grace period after a pause or the loss of a server, in which connections may break and nodes may be late. */
  #graceUntilMs = 0
  /**
   * True once most nodes are back after the last start or pause. Until then, the load of reconnecting nodes may break some connections
   * again.
   */
  #isSettled = false
  /** Times of the recent declarations that count toward `limitShare`. */
  #declaredAtMs: number[] = []

  constructor({ reconnectTimeoutMs }: { reconnectTimeoutMs: number }) {
    this.#reconnectTimeoutMs = reconnectTimeoutMs
  }

  isConnected(id: string): boolean {
    return this.#connections.has(id)
  }

  /** True if nothing was heard from the node for `lostAfterMs`, even if it has not been declared lost yet. */
  isSilent(id: string): boolean {
    const missing = this.#missing.get(id)
    return missing !== undefined && this.#nowMs - missing.sinceMs >= livenessTimes.lostAfterMs
  }

  connected(id: string, connection: object): void {
    const known = this.#connections.get(id)
    if (known) known.add(connection)
    else this.#connections.set(id, new Set([connection]))
    this.#missing.delete(id)
  }

  /** Records the end of a connection; the node may already have a newer one. `silentMs` is how long the connection had been silent. */
  disconnected(id: string, connection: object, silentMs = 0): void {
    const known = this.#connections.get(id)
    if (!known?.delete(connection) || known.size > 0) return
    this.#connections.delete(id)
    this.#miss(id, this.#graceUntilMs, silentMs)
  }

  /** Records that a node has left. Its current connections no longer show that it is alive. */
  left(id: string): void {
    this.#connections.delete(id)
    this.#missing.delete(id)
  }

  /**
   * Starts a grace period after another server has stopped. Its nodes move to the remaining servers, which may make connected nodes
   * reconnect, too.
   */
  serverEnded(): void {
    this.#startGracePeriod(this.#nowMs + reconnectGraceMs)
  }

  beat(
    elapsedMs: number,
    wallMs: number,
    members: Iterable<MemberFacts>,
    view: Pick<ServerView, 'ownId' | 'serverOf' | 'isLeading'> = aloneView,
  ): Verdicts {
    const { beatMs, limitShare } = livenessTimes
    const verdicts: Verdicts = { alive: [], lost: [], forgotten: [], removed: [] }
    const lastMs = this.#nowMs
    this.#nowMs += Math.min(elapsedMs, beatMs * 2)
    if (isPause(elapsedMs - beatMs)) this.#startGracePeriod(this.#nowMs + reconnectGraceMs)
    // Decide nothing right after a stall, because the connections made during it have not been seen yet.
    if (isStall(elapsedMs - beatMs)) return verdicts
    let [nodes, away] = [0, 0]
    const due: { id: string; missing: Missing }[] = []
    const seen = new Set<string>()
    for (const member of members) {
      const { id, state, changedAt } = member
      if (id === view.ownId) continue
      seen.add(id)
      const isConnected = this.#connections.has(id)
      const server = isConnected ? 'own' : view.serverOf(member)
      if (state !== 'left' && server !== 'other') nodes += 1
      if (isConnected) {
        if (state !== 'alive') verdicts.alive.push(id)
      } else if (state !== 'alive') {
        if (this.#isForgotten(id, changedAt, wallMs) && view.isLeading) verdicts.forgotten.push(id)
      } else if (server === 'other') this.#missing.delete(id)
      else {
        away += 1
        // A node has no entry in `#missing` yet if this server has just started, if the node's server has stopped, or if the node was
        // restored from a backup.
        const missing = this.#missing.get(id) ?? this.#miss(id, lastMs + reconnectGraceMs)
        if (missing.lostAtMs <= this.#nowMs && (server === 'own' || view.isLeading)) due.push({ id, missing })
      }
    }
    const strangers = [...this.#connections.keys()].filter(id => !seen.has(id))
    // Wait for a second beat, because the node may be about to become a member again.
    verdicts.removed = strangers.filter(id => this.#strangers.has(id))
    this.#strangers = new Set(strangers)
    for (const known of [this.#missing, this.#remembered]) for (const id of known.keys()) if (!seen.has(id)) known.delete(id)
    const share = Math.max(1, Math.floor(nodes * limitShare))
    if (away <= share) this.#isSettled = true
    verdicts.lost = this.#declare(due, share)
    return verdicts
  }

  #miss(id: string, notBeforeMs: number, silentMs = 0): Missing {
    const isLimited = !this.#isSettled || this.#nowMs < notBeforeMs
    const sinceMs = this.#nowMs - silentMs
    const missing = { sinceMs, lostAtMs: Math.max(sinceMs + livenessTimes.lostAfterMs, notBeforeMs), isLimited, isDeclared: false }
    this.#missing.set(id, missing)
    return missing
  }

  /** Gives all nodes until `untilMs` to reconnect. */
  #startGracePeriod(untilMs: number): void {
    this.#isSettled = false
    this.#graceUntilMs = untilMs
    for (const missing of this.#missing.values()) {
      missing.sinceMs = this.#nowMs
      missing.lostAtMs = Math.max(missing.lostAtMs, untilMs)
      missing.isLimited = true
    }
  }

  /** Returns the due nodes to declare lost. At most `share` of the rate-limited ones are declared per `limitMs`. */
  #declare(due: { id: string; missing: Missing }[], share: number): string[] {
    const { limitMs } = livenessTimes
    this.#declaredAtMs = this.#declaredAtMs.filter(at => at > this.#nowMs - limitMs)
    let left = share - this.#declaredAtMs.length
    const lost: string[] = []
    for (const { id, missing } of due.sort((a, b) => a.missing.lostAtMs - b.missing.lostAtMs)) {
      if (missing.isLimited && !missing.isDeclared) {
        if (left <= 0) continue
        left -= 1
        this.#declaredAtMs.push(this.#nowMs)
      }
      missing.isDeclared = true
      lost.push(id)
    }
    return lost
  }

  #isForgotten(id: string, changedAt: number, wallMs: number): boolean {
    let remembered = this.#remembered.get(id)
    if (remembered?.changedAt !== changedAt) {
      const restMs = this.#reconnectTimeoutMs - Math.max(0, wallMs - changedAt)
      const leastMs = Math.min(livenessTimes.rememberMs, this.#reconnectTimeoutMs)
      remembered = { changedAt, untilMs: this.#nowMs + Math.max(restMs, leastMs) }
      this.#remembered.set(id, remembered)
    }
    return remembered.untilMs <= this.#nowMs
  }
}
