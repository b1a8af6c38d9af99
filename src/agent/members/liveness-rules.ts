/**
 * Decides which nodes count as lost, and which are forgotten. Pure: the caller says how much time has passed. Only time counts in which this process
 * was able to hear of nodes, so that a host that slept or an event loop that stood still declares no node lost.
 */
import { isPause, isStall, reconnectGraceMs } from '../../lib/time/process-pause.ts'
import type { Member } from './members.ts'
import { aloneView, type ServerView } from './server-view.ts'

/** What the rules need of a member. */
export type MemberFacts = Pick<Member, 'id' | 'state' | 'changedAt' | 'server' | 'isServer'>

export const livenessTimes = {
  /** The caller reports at this interval. */
  beatMs: 1000,
  /** After a connection broke. */
  lostAfterMs: 10_000,
  /** The time for a restart of an agent. */
  restartMs: 15_000,
  /** After a start or a pause, until all but this share are back: the share of them that may count as lost in one `limitMs`. At least one. */
  limitShare: 0.1,
  limitMs: 60_000,
  /** No node is forgotten before this server was without it for this time, whatever the wall clock says. */
  rememberMs: 3_600_000,
} as const

interface Missing {
  /** When it was last heard, or could have connected for the first time. */
  sinceMs: number
  lostAtMs: number
  /** It counts for `limitShare`. */
  isLimited: boolean
  isDeclared: boolean
}

/** What a beat asks for. The same is asked again until the members say that it was done. */
export interface Verdicts {
  alive: string[]
  lost: string[]
  forgotten: string[]
  /** They are connected, and no members any more. */
  removed: string[]
}

export class LivenessRules {
  readonly #reconnectTimeoutMs: number
  /** Time in which this process could hear of nodes. */
  #nowMs = 0
  readonly #connections = new Map<string, Set<object>>()
  readonly #missing = new Map<string, Missing>()
  /** Nodes that are known to be lost or to have left: since when (wall clock), and until when they are remembered. */
  readonly #remembered = new Map<string, { changedAt: number; untilMs: number }>()
  /** Connected nodes that were no members at the last beat. */
  #strangers = new Set<string>()
  /** Until then, connections may break and nodes may be late because of a pause. */
  #graceUntilMs = 0
  /** Most nodes are back after the last start or pause. Until then, a server on which many of them press may lose some of them again. */
  #isSettled = false
  /** When nodes were declared lost that count for the limit. */
  #declaredAtMs: number[] = []

  constructor({ reconnectTimeoutMs }: { reconnectTimeoutMs: number }) {
    this.#reconnectTimeoutMs = reconnectTimeoutMs
  }

  isConnected(id: string): boolean {
    return this.#connections.has(id)
  }

  /** Nothing was heard of the node for `lostAfterMs`, though it may not be declared lost yet. */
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

  /** A node may have connected again before its former connection ends. `silentMs`: for so long nothing was heard on it. */
  disconnected(id: string, connection: object, silentMs = 0): void {
    const known = this.#connections.get(id)
    if (!known?.delete(connection) || known.size > 0) return
    this.#connections.delete(id)
    this.#miss(id, this.#graceUntilMs, silentMs)
  }

  /** Its present connections say nothing any more. */
  left(id: string): void {
    this.#connections.delete(id)
    this.#missing.delete(id)
  }

  /** A server has ended. Its nodes come to the others, where some that are connected may have to connect again. */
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
    // Connections that were made meanwhile are not known yet.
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
        // It has not connected since this server started or its own server ended, or since it was restored from an archive.
        const missing = this.#missing.get(id) ?? this.#miss(id, lastMs + reconnectGraceMs)
        if (missing.lostAtMs <= this.#nowMs && (server === 'own' || view.isLeading)) due.push({ id, missing })
      }
    }
    const strangers = [...this.#connections.keys()].filter(id => !seen.has(id))
    // Not at once: a node may be about to become a member again.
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

  /** All nodes may have to connect again. */
  #startGracePeriod(untilMs: number): void {
    this.#isSettled = false
    this.#graceUntilMs = untilMs
    for (const missing of this.#missing.values()) {
      missing.sinceMs = this.#nowMs
      missing.lostAtMs = Math.max(missing.lostAtMs, untilMs)
      missing.isLimited = true
    }
  }

  /** At most `share` of those that are limited in one `limitMs`. */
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
