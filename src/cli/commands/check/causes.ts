/** Makes `check` report each root cause once. Failures that follow from a reported problem are listed under it and get no line of their own. */
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Problem } from '../../../mesh/records/traffic-summary.ts'
import { groupsOf, listedOnce, resultOf, type Result } from './result.ts'
import { explains, kindOf, type Section } from '../../../mesh/records/problem-kinds.ts'

export class Causes {
  readonly #left: Set<Problem>

  constructor(problems: readonly Problem[]) {
    this.#left = new Set(problems)
    for (const each of problems) {
      const isExplained = each.kind === 'upstream-failing' && this.#isDown(each.destination, problems)
      if (isExplained) this.#left.delete(each)
    }
  }

  #isDown(service: string, problems: readonly Problem[]): boolean {
    return problems.some(each => each.severity === 'critical' && explains(each, 'no-healthy-endpoint') && isSameName(each.service, service))
  }

  /**
   * Removes the problems of a section, and returns their lines for the report. The last section, `traffic`, gets all that are left. Problems
   * with the same peer and cause share one line.
   */
  take(section: Section, matches: (problem: Problem) => boolean = () => true): Result[] {
    const taken = this.#remove(each => (section === 'traffic' || kindOf(each).section === section) && matches(each))
    const lost = new Set(taken.flatMap(each => (each.kind === 'agent-lost' && each.cause) || []))
    taken.push(...this.#remove(each => lost.has(each.cause ?? '')))
    return groupsOf(taken, each => (each.cause ? `${each.peer} ${each.cause}` : each)).map(([first, ...others]) => {
      const result = resultOf(first)
      const calls = others.map(each => `${each.source || each.service} to ${each.destination || each.peer}`)
      const State = others.some(each => each.severity === 'critical') ? 'failed' : result.State
      const more =
        first.kind === 'agent-lost'
          ? `applies to ${listedOnce(others.map(each => each.service))}`
          : `cause fails the calls from ${listedOnce(calls)}`
      return others.length === 0 ? result : { ...result, State, Text: `${result.Text}\nThe same ${more}.` }
    })
  }

  /** Removes the problems about calls to these services of a peer. Call this when a probe has found the cause, which is reported instead. */
  explain(peer: string, services: readonly string[]): void {
    const names = new Set(services.map(each => `${each}@${peer}`))
    this.#remove(each => kindOf(each).isSymptom === true && each.peer === peer && (each.destination === '' || names.has(each.destination)))
  }

  /** Removes and returns the problem that makes a service unreachable for peers. `code` is the failure code that `isthmus why` returned. */
  takeCause(service: string, code: string | undefined): Problem | undefined {
    const isCause = (each: Problem) =>
      explains(each, code) &&
      (code === 'no-gateway' ? each.peer === '' : code === 'no-healthy-endpoint' && isSameName(each.service, service))
    const cause = [...this.#left].find(isCause)
    if (cause) this.#left.delete(cause)
    return cause
  }

  takePeerGateway(peer: string): Problem | undefined {
    return this.#remove(each => each.kind === 'gateway-down' && each.peer === peer)[0]
  }

  #remove(matches: (problem: Problem) => boolean): Problem[] {
    return [...this.#left].filter(each => matches(each) && this.#left.delete(each))
  }
}
