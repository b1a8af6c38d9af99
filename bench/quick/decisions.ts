/** The time of the decisions that the sidecars make for each request, with few and with many rules. */
import { measure, type Case } from '../micro/measure.ts'
import { authorizationCases } from '../micro/mesh.ts'
import { routingCases, wholeCase } from '../micro/routing.ts'
import { aligned } from '../path/table.ts'

const sizes = [10, 10_000]
const rows: Record<string, (rules: number) => Case> = {
  'find the route': rules => routingCases(rules)[0]!,
  'authorize a caller': rules => authorizationCases(rules).byName,
  'authorize by path and method': rules => authorizationCases(rules).byPermission,
  'authorize, route and pick an instance': rules => wholeCase(rules, rules),
}

/** Returns a table. `seconds` is the length of a measured run of calls, with which the rounds here shrink. */
export async function measureDecisions(seconds: number): Promise<string> {
  const table = [['', ...sizes.map(rules => `${rules.toLocaleString('en')} rules`)]]
  for (const [name, caseOf] of Object.entries(rows)) {
    const cells = []
    for (const rules of sizes) cells.push(`${(await measure(caseOf(rules), { roundMs: Math.min(30, 15 * seconds) })).ns.toFixed(0)} ns`)
    table.push([name, ...cells])
  }
  return `Time of one decision in a sidecar; a rule is a route or an intention\n${aligned(table)}`
}
