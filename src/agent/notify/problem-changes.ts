/**
 * Decides which beginnings and ends of problems are worth a message, and when. It counts polls instead of time, so that a pause of the
 * process proves nothing.
 */
import { hash } from 'node:crypto'
import { groupBy } from '../../lib/collections/group-by.ts'
import { identityOf } from '../../mesh/records/problem-identity.ts'
import type { Problem } from '../../mesh/records/traffic-summary.ts'

/** The problems with one identity, as they were posted. */
export interface Posted {
  id: string
  problem: Problem
  count: number
}

export interface Changes {
  began: Posted[]
  ended: Posted[]
  /** The number of posted problems that last. */
  open: number
}

/** A change is due after this many polls. It then waits for the changes that are not due yet, but for no more than `groupingPolls`. */
const duePolls = 7
const groupingPolls = 18
const maxTextLength = 1000

export class ProblemChanges {
  readonly #posted: Map<string, Posted>
  /** A poll without the problem subtracts one, so a problem that is present most of the time becomes due, too. */
  readonly #beginning = new Map<string, { entry: Posted; polls: number }>()
  /** The number of polls in a row that lacked a posted problem. */
  readonly #ending = new Map<string, number>()
  #heldPolls = 0

  constructor(posted: readonly Posted[]) {
    this.#posted = new Map(posted.map(each => [each.id, each]))
  }

  /** `isHidden` is true for a problem that may last although it is not listed, such as the consequence of a listed one. */
  observe(problems: readonly Problem[], isHidden: (problem: Problem) => boolean): void {
    const present = new Map(Array.from(groupBy(problems, identityOf), entryOf).map(each => [each.id, each]))
    const news = new Map([...present].filter(([id, entry]) => isNews(entry, this.#posted.get(id))))
    for (const [id, entry] of news) this.#beginning.set(id, { entry, polls: (this.#beginning.get(id)?.polls ?? 0) + 1 })
    for (const [id, pending] of this.#beginning) {
      if (news.has(id) || pending.polls >= duePolls) continue
      pending.polls -= 1
      if (pending.polls === 0) this.#beginning.delete(id)
    }
    for (const [id, { problem }] of this.#posted) {
      if (present.has(id) || isHidden(problem)) this.#ending.delete(id)
      else this.#ending.set(id, (this.#ending.get(id) ?? 0) + 1)
    }
  }

  /** Returns the changes to post now, which then count as posted. Call it at most once after each poll. */
  take(): Changes | undefined {
    const began = [...this.#beginning.values()].flatMap(({ entry, polls }) => (polls >= duePolls ? entry : []))
    const ended = [...this.#ending].flatMap(([id, polls]) => (polls >= duePolls && !this.#beginning.has(id) ? this.#posted.get(id)! : []))
    const due = began.length + ended.length
    this.#heldPolls = due === 0 ? 0 : this.#heldPolls + 1
    if (due === 0 || (due < this.#beginning.size + this.#ending.size && this.#heldPolls <= groupingPolls)) return undefined
    this.#heldPolls = 0
    for (const entry of began) {
      this.#beginning.delete(entry.id)
      this.#posted.set(entry.id, entry)
    }
    for (const { id } of ended) {
      this.#ending.delete(id)
      this.#posted.delete(id)
    }
    return { began, ended, open: this.#posted.size }
  }
}

/** A posted problem is posted again if it becomes critical, or if it affects more, such as a second share of a service. */
function isNews({ problem, count }: Posted, posted: Posted | undefined): boolean {
  return !posted || count > posted.count || (problem.severity === 'critical' && posted.problem.severity !== 'critical')
}

/** The first of the problems has the highest severity. */
function entryOf([identity, problems]: [string, Problem[]]): Posted {
  const text = problems.map(each => each.text).join(' ')
  const { cause: _cause, ...first } = problems[0]!
  return { id: hash('sha256', identity).slice(0, 16), problem: { ...first, text: text.slice(0, maxTextLength) }, count: problems.length }
}
