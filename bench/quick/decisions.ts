/** The time of the decisions that the sidecars make for each request, with few and with many rules. */
import { measure, type Case } from '../micro/measure.ts'
import { authorizationCases } from '../micro/mesh.ts'
import { routingCases, wholeCase } from '../micro/routing.ts'
import { aligned } from '../path/table.ts'

const sizes = [10, 10_000]
/** The fastest round counts. Rounds are short, so that some run without interruption even on a busy machine. */
const roundMs = 1
const rows: Record<string, (rules: number) => Case> = {
  'find the route': rules => routingCases(rules)[0]!,
  'authorize a caller': rules => authorizationCases(rules).byName,
  'authorize by path and method': rules => authorizationCases(rules).byPermission,
  'authorize, route and pick an instance': rules => wholeCase(rules, rules),
}

/** Returns a table. `seconds` is the length of a measured run of calls, with which the number of rounds here shrinks. */
export async function measureDecisions(seconds: number): Promise<string> {
  const table = [['', ...sizes.map(rules => `${rules.toLocaleString('en')} rules`)]]
  const rounds = Math.min(300, Math.ceil(150 * seconds))
  const all = Object.entries(rows).map(([name, caseOf]) => ({ name, cases: sizes.map(caseOf) }))
  // The cases share code, so each runs once first. Otherwise V8 would have optimized that code differently for the earlier ones.
  for (const each of all.flatMap(({ cases }) => cases)) await measure(each, { roundMs, rounds: 15 })
  for (const { name, cases } of all) {
    const cells = []
    for (const each of cases) cells.push(`${(await measure(each, { roundMs, rounds })).ns.toFixed(0)} ns`)
    table.push([name, ...cells])
  }
  return `Time of one decision in a sidecar; a rule is a route or an intention\n${aligned(table)}`
}
