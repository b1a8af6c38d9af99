// Which processes `isthmus up` replaces, and how.
import t from 'tap'
import { roles } from '../../src/cli/commands/up/host.ts'
import { planRestarts, type RestartFacts } from '../../src/cli/commands/up/restart-plan.ts'

const applied = { agent: 'a', gateway: 'g', sidecars: 's', program: 'p' }
const plan = (facts: Partial<RestartFacts>) => planRestarts({ applied, wanted: applied, running: roles, isOnlyRebound: false, ...facts })
const changed = (digests: object) => ({ wanted: { ...applied, ...digests } })

const cases: [situation: string, facts: Partial<RestartFacts>, agent: string, gateway: string, sidecars: string][] = [
  ['a repeated run touches nothing', {}, 'keep', 'keep', 'keep'],
  ['the first run starts everything', { applied: undefined, running: [] }, 'restart', 'restart', 'restart'],
  ['a stopped process is started alone', { running: ['agent', 'sidecars'] }, 'keep', 'restart', 'keep'],
  ["a change of the agent's settings spares the proxies", changed({ agent: 'A' }), 'restart', 'keep', 'keep'],
  ['an upgrade hot-restarts the proxies', changed({ program: 'P' }), 'restart', 'hot-restart', 'hot-restart'],
  ['an upgrade restarts a proxy whose command changes', changed({ program: 'P', sidecars: 'S' }), 'restart', 'hot-restart', 'restart'],
  ['a new --bind keeps the public port open', { ...changed({ gateway: 'G' }), isOnlyRebound: true }, 'keep', 'hot-restart', 'keep'],
]
for (const [situation, facts, agent, gateway, sidecars] of cases) t.same(plan(facts).actions, { agent, gateway, sidecars }, situation)

const { interim } = plan(changed({ gateway: 'G' }))
t.equal(plan({ applied: interim }).actions.gateway, 'restart', 'after a failed change, returning to the former settings restarts too')
const failedUpgrade = plan(changed({ program: 'P' })).interim
t.equal(plan({ applied: failedUpgrade, ...changed({ program: 'P' }) }).actions.sidecars, 'hot-restart', 'a failed upgrade is repeated')
t.equal(plan({ applied: undefined }).interim, undefined, 'a host counts as new until a run has succeeded')
