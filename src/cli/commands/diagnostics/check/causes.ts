/** Hands out the server's problems to the sections of `check`, so that each is printed once. */
import { kindOf, type Section } from '../../../../mesh/diagnostics/problem-kinds.ts'
import type { Problem } from '../../../../mesh/diagnostics/traffic-summary.ts'
import { type Result, resultOf } from './result.ts'

export class Causes {
  readonly #left: Set<Problem>

  constructor(problems: readonly Problem[]) {
    this.#left = new Set(problems)
  }

  /** Removes the problems of a section, and returns their lines for the report. The last section, `traffic`, gets all that are left. */
  take(section: Section, matches: (problem: Problem) => boolean = () => true): Result[] {
    return this.#remove(each => (section === 'traffic' || kindOf(each).section === section) && matches(each)).map(resultOf)
  }

  /** Removes the problems about calls to these services of a peer. Call this when a probe has found the cause, which is reported instead. */
  explain(peer: string, services: readonly string[]): void {
    const names = new Set(services.map(each => `${each}@${peer}`))
    this.#remove(each => kindOf(each).isSymptom === true && each.peer === peer && (each.destination === '' || names.has(each.destination)))
  }

  #remove(matches: (problem: Problem) => boolean): Problem[] {
    return [...this.#left].filter(each => matches(each) && this.#left.delete(each))
  }
}
