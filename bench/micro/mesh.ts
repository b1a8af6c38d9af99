/** Authorization and routing decisions of a sidecar, with few and many intentions. */
import type { Decision } from '../../src/mesh/authorization/authorize.ts'
import type { HttpFacts } from '../../src/mesh/match/http-facts.ts'
import type { SidecarPlan } from '../../src/mesh/plan/plan.ts'
import { names } from '../../src/mesh/snapshot/snapshot.ts'
import type { Case } from './measure.ts'
import { callerOf, callers, crowded, crowdedCaller, planOf, planWith } from './plans.ts'

/** Numbers of intentions. A decision must cost the same for all of them. */
export const sizes = [10, 1000, 10_000] as const

const headers = ['host', 'api', 'user-agent', 'bench/1', 'accept', '*/*', 'x-team', 'red', 'content-type', 'application/json']
const plain: HttpFacts = { method: 'GET', path: '/v1/items/42', headers }
const odd: HttpFacts = { method: 'GET', path: '/v1//items/%34%32/../43', headers }

export function casesOf(intentions: number): Case[] {
  const plan = planOf(intentions, 100)
  const route = { name: `route: upstream and endpoint, ${intentions} intentions`, run: routing(plan) }
  return [...Object.values(authorizationCases(intentions, plan)), route]
}

export function authorizationCases(intentions: number, plan = planOf(intentions, 100)) {
  const caseOf = (what: string, principals: ReturnType<typeof callers>, request: HttpFacts): Case => ({
    name: `authorize: ${what}, ${intentions} intentions`,
    run: deciding(plan, principals, request),
  })
  const withPermissions = [callerOf(intentions - 1), callerOf(intentions - 2)]
  return {
    byName: caseOf('allowed by name', callers(intentions - 2), plain),
    denied: caseOf('no source, denied', [callerOf(intentions + 1), callerOf(intentions + 2)], plain),
    byPermission: caseOf('L7 permissions', withPermissions, plain),
    byOddPath: caseOf('L7, path in two forms', withPermissions, odd),
  }
}

function deciding(plan: SidecarPlan, principals: ReturnType<typeof callers>, request: HttpFacts): Case['run'] {
  const { authorizer } = plan
  return times => {
    let allowed = 0
    let last: Decision | undefined
    for (let i = 0; i < times; i++) {
      last = authorizer.authorize(principals[i % principals.length]!, request)
      if (last.allow) allowed += 1
    }
    return [allowed, last]
  }
}

function routing(plan: SidecarPlan): Case['run'] {
  const wanted = Array.from({ length: 100 }, (_, i) => names.upstream(`up-${i}`, 'east'))
  return times => {
    let ports = 0
    for (let i = 0; i < times; i++) ports += plan.upstreams.get(wanted[i % wanted.length]!)!.picker.pick()!.port
    return ports
  }
}

/**
 * The most expensive case: among ten thousand exact sources and two `*`, the caller's source has fifty permissions by prefix and header, of which only the last
 * matches. For comparison: ten sources without permissions.
 */
export function worstCases(): Case[] {
  const request: HttpFacts = { method: 'GET', path: '/v1/items/42', headers: [...headers, 'x-tenant', 'blue'] }
  return [
    { name: 'authorize: 10 plain sources', run: deciding(planOf(10, 1), [callerOf(1)], request) },
    {
      name: 'authorize: 10000 sources and 50 permissions, the last one holds',
      run: deciding(planWith(crowded()), [callerOf(crowdedCaller)], request),
    },
  ]
}
