/** Reduces the failover targets in a mesh gateway's plan to those that one partner may use. */
import type { GatewayPlan } from './plan.ts'
import { mayFailOverTo } from '../routing/exported.ts'

/** `exported` has the lower-case names that are exported to the partner. */
export function withSharedFailovers<Plan extends Pick<GatewayPlan, 'chains'>>(plan: Plan, exported: readonly string[] = []): Plan {
  const restricted = [...plan.chains].flatMap(([name, compiled]) => {
    const { routing, resource } = compiled
    const mayUse = (id: string) => mayFailOverTo(resource.chain, resource.chain.targets[id]?.service ?? '', exported)
    const barred = routing.resolvers.flatMap(each => each.targets.slice(1)).filter(id => !mayUse(id))
    const targets = Object.fromEntries(Object.entries(resource.targets).filter(([id]) => !barred.includes(id)))
    return barred.length === 0 ? [] : [[name, { ...compiled, resource: { ...resource, targets } }] as const]
  })
  return restricted.length === 0 ? plan : { ...plan, chains: new Map([...plan.chains, ...restricted]) }
}
