/**
 * Decides which beginnings and ends of problems are worth a message, and when. It counts polls instead of time, so that a pause of the
 * process proves nothing.
 */
import { hash } from 'node:crypto'
import { identityOf } from '../../../mesh/diagnostics/problem-identity.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import { outcomeLimits } from '../../../wire/proxies/traffic-report.ts'
import type { ProblemReading, ProblemState } from '../../../wire/cluster/notified-problems.ts'

/** The problems with one identity, as they were posted. */
export interface Posted {
  id: string
  problem: Problem
  count: number
  /** Fingerprints of the causes that were posted since the problem began. Records of format 9 have none. */
  causes?: string[]
  /** True once a message has said that its state is unknown. */
  isUnknown?: boolean
  /** The fingerprint of the URL that has accepted it. Records of format 9 have none. */
  receiver?: string | undefined
}

/** A problem that is not posted yet. A poll without it subtracts one, so a problem that is present most of the time becomes due, too. */
export interface Pending {
  entry: Posted
  polls: number
}

export interface Changes {
  began: Posted[]
  ended: Posted[]
  unknown: Posted[]
  /** The number of posted problems that last. */
  open: number
}

export const pollMs = 5000

/** A change is due after this many polls. It then waits for the changes that are not due yet, but for no more than `groupingPolls`. */
const duePolls = 7
const groupingPolls = 18
const unknownPolls = outcomeLimits.unknownMs / pollMs
const maxTextLength = 1000
/** A problem whose text keeps changing is posted for no more causes than this. */
const maxCauses = 8
/** With its text, a message stays below the 100 kB that Express accepts by default. Further changes follow in the next one. */
const maxListBytes = 64_000

export class ProblemChanges {
  readonly #posted = new Map<string, Posted>()
  readonly #pending = new Map<string, Pending>()
  /** The number of polls since a posted problem has ended. */
  readonly #ending = new Map<string, number>()
  /** The number of polls in a row that neither had a posted problem nor proved its end. */
  readonly #unproven = new Map<string, number>()

  /** Adds the stored records. What this process has seen since takes precedence. */
  restore(posted: readonly Posted[], pending: readonly Pending[]): void {
    for (const each of posted) if (!this.#posted.has(each.id)) this.#posted.set(each.id, each)
    for (const each of pending) if (!this.#pending.has(each.entry.id)) this.#pending.set(each.entry.id, each)
  }

  /** The posted problems. `observe` needs their states in this order. */
  get open(): Problem[] {
    return Array.from(this.#posted.values(), each => each.problem)
  }

  /**
   * Returns the pending problems that have changed, by id. One that is no longer pending is undefined. A problem that was posted to
   * another `receiver` is pending again.
   */
  observe({ problems, states, isComplete }: ProblemReading, receiver: string | undefined): Map<string, Pending | undefined> {
    const present = Array.from(
      Map.groupBy(problems, each => identityOf(each.problem)),
      entryOf,
    )
    const changed = new Map<string, Pending | undefined>()
    for (const entry of present) {
      const posted = this.#posted.get(entry.id)
      if (posted) posted.causes ??= entry.causes
      const hasOtherReceiver = receiver !== undefined && (posted?.receiver ?? receiver) !== receiver
      if (!hasOtherReceiver && !isNews(entry, posted)) continue
      const pending = { entry, polls: (this.#pending.get(entry.id)?.polls ?? 0) + 1 }
      this.#pending.set(entry.id, pending)
      changed.set(entry.id, pending)
    }
    for (const [id, pending] of this.#pending) {
      if (changed.has(id) || (pending.polls < duePolls && !isComplete)) continue
      pending.polls += pending.polls < duePolls ? -1 : 1
      if (pending.polls === 0) this.#pending.delete(id)
      changed.set(id, this.#pending.get(id))
    }
    if (isComplete) [...this.#posted.keys()].forEach((id, at) => this.#follow(id, states[at] ?? 'open'))
    // Beyond this count, a record would be rewritten for as long as the receiver fails.
    return new Map([...changed].filter(([, pending]) => !pending || pending.polls <= duePolls + groupingPolls))
  }

  #follow(id: string, state: ProblemState): void {
    if (state === 'open') this.#ending.delete(id)
    // One successful call is enough, so the count continues while the callers pause.
    else if (state === 'ended' || this.#ending.has(id)) this.#ending.set(id, (this.#ending.get(id) ?? 0) + 1)
    if (state === 'open' || this.#ending.has(id) || this.#posted.get(id)!.isUnknown) this.#unproven.delete(id)
    else this.#unproven.set(id, state === 'unknown' ? unknownPolls : (this.#unproven.get(id) ?? 0) + 1)
  }

  /** Returns the changes to post now, which then count as posted. */
  take(): Changes | undefined {
    const counts = [...Array.from(this.#pending.values(), each => each.polls), ...this.#ending.values()]
    const isHeld = counts.some(polls => polls < duePolls) && counts.every(polls => polls < duePolls + groupingPolls)
    if (isHeld) return undefined
    let bytes = 0
    const fits = (each: Posted) => bytes === 0 || bytes + sizeOf(each) <= maxListBytes
    const limited = (all: Posted[]) => all.filter(each => fits(each) && (bytes += sizeOf(each)))
    const postedAfter = (polls: Map<string, number>, due: number) =>
      [...polls].flatMap(([id, count]) => (count >= due && !this.#pending.has(id) ? this.#posted.get(id)! : []))
    const due = [...this.#pending.values()].flatMap(({ entry, polls }) => (polls >= duePolls ? this.#withFormerCauses(entry) : []))
    const began = limited(due)
    const ended = limited(postedAfter(this.#ending, duePolls))
    const unknown = limited(postedAfter(this.#unproven, unknownPolls)).map(each => Object.assign(each, { isUnknown: true }))
    if (bytes === 0) return undefined
    for (const entry of began) this.#posted.set(entry.id, entry)
    for (const { id } of ended) this.#posted.delete(id)
    for (const { id } of [...began, ...ended, ...unknown]) for (const map of [this.#pending, this.#ending, this.#unproven]) map.delete(id)
    return { began, ended, unknown, open: [...this.#posted.values()].filter(each => !each.isUnknown).length }
  }

  #withFormerCauses(entry: Posted): Posted {
    return { ...entry, causes: [...new Set([...(this.#posted.get(entry.id)?.causes ?? []), ...(entry.causes ?? [])])] }
  }
}

const sizeOf = ({ problem }: Posted) => Buffer.byteLength(JSON.stringify(problem))

/** A posted problem is posted again if it becomes critical, affects more, has another cause, or returns from an unknown state. */
function isNews({ problem, count, causes = [] }: Posted, posted: Posted | undefined): boolean {
  if (!posted || posted.isUnknown || count > posted.count) return true
  if (problem.severity === 'critical' && posted.problem.severity !== 'critical') return true
  const known = posted.causes ?? []
  return known.length < maxCauses && causes.some(each => !known.includes(each))
}

/** The first of the problems has the highest severity. */
function entryOf([identity, same]: [string, ProblemReading['problems']]): Posted & { causes: string[] } {
  const text = same.map(each => each.problem.text).join(' ')
  const { cause: _cause, ...first } = same[0]!.problem
  return {
    id: hash('sha256', identity).slice(0, 16),
    problem: { ...first, text: text.slice(0, maxTextLength) },
    count: same.length,
    causes: [...new Set(same[0]!.causes)].slice(0, maxCauses),
  }
}
