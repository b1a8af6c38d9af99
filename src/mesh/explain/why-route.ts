/**
 * The part of `why` from a name to its targets: the discovery chain, the request's route, the split, the resolver, and which of its targets
 * are healthy enough. Each step calls the function that the proxy uses.
 */
import type { RetryLimits } from '../routing/balance-settings.ts'
import type { CompiledChain } from '../routing/discovery-chain-compiler.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import { failoverLimits, firstTarget, followHealth } from '../balance/failover.ts'
import { givesUpOwnCalls } from '../balance/last-resort.ts'
import { avoidanceText } from '../failures/avoidance.ts'
import { forwarded } from '../routing/forwarded.ts'
import { isDenial, type ChainPlan, type UpstreamPlan } from '../plan/plan.ts'
import { route, type SplitPlan, type ResolverPlan, type RoutePlan } from '../routing/routing.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import type { Provenance, ServiceName, WhyStep } from './why-report.ts'
import { subsetDetails } from './why-subset.ts'
import { isSameName, shown } from '../names/service-name.ts'

export interface RoutePlans {
  chains: ReadonlyMap<string, ChainPlan>
  upstreams: ReadonlyMap<string, UpstreamPlan>
}

/** A possible target of the call. Without a plan it cannot be reached. */
export interface ReachedTarget {
  name: string
  plan: UpstreamPlan | undefined
  /** The request as it arrives at this target. */
  request: RouteFacts
}

export type From = (entry: string) => Provenance[]

/** Follows the chain of a local name in the plan. */
export function explainRoute(
  name: string,
  compiled: CompiledChain,
  { chains, upstreams }: RoutePlans,
  request: RouteFacts,
  from: From,
): { steps: WhyStep[]; targets: ReachedTarget[] } {
  if (!compiled.ok) {
    const next = 'correct the config entry named above; until then, all calls to this name fail'
    return { steps: [{ step: 'chain', state: 'failed', code: 'chain-invalid', text: compiled.problem, next }], targets: [] }
  }
  const { chain } = compiled
  const steps = [chainStep(chain, from)]
  if (compiled.omittedGroup) steps[0]!.details = [`no failover to sameness-group/${compiled.omittedGroup}, which makes the chain too long`]
  const plan = chains.get(name)
  if (plan === undefined) {
    const only = targetNames(chain)[0] ?? name
    const upstream = upstreams.get(name)
    if (upstream === undefined) steps.push(unreachable(`${name} resolves to ${only}`))
    return { steps, targets: [{ name: only, plan: upstream, request }] }
  }
  const taken = route(plan.routing, request)
  if (taken === undefined) {
    const next = `add a route for it to service-router/${name}; requests without a matching route are answered with 404`
    return {
      steps: [...steps, { step: 'route', state: 'failed', code: 'no-route', text: 'no route matches the request', next }],
      targets: [],
    }
  }
  if (plan.routing.table !== undefined) steps.push(routeStep(taken, plan.routing.routes.length, from))
  const splits = taken.next.kind === 'split' ? taken.next.splits : [undefined]
  const targets: ReachedTarget[] = []
  const choose = (split: SplitPlan) => chooseTarget(split.resolver, plan, upstreams, request)
  const serves = ({ order, current }: Chosen) => order[current]?.usable === true
  // The denial of a split's own target is a decision, so its calls stay.
  const givesUpCalls = (chosen: Chosen) => (isDenial(chosen.plan) ? chosen.current > 0 : !serves(chosen) || isVacated(chosen.plan))
  for (const [i, split] of splits.entries()) {
    const fallbacks = split?.fallbacks && givesUpCalls(choose(split)) ? split.fallbacks.map(choose) : []
    const open = fallbacks.filter(each => serves(each) && !isDenial(each.plan))
    const regular = open.filter(each => !each.plan?.resource.lastResort)
    const serving = (regular.length > 0 || (split && serves(choose(split))) ? regular : open).map(each => each.name)
    const details = fallbacks.filter(each => isDenial(each.plan)).map(each => `skips ${each.name} (${denialOf(each.plan)})`)
    const skipped = details.length > 0 && { details }
    if (split !== undefined && taken.next.kind === 'split' && serving.length > 0) {
      const step = splitStep(split, share(taken.next, i), undefined, from)
      const left = choose(split)
      const state = serves(left) && isVacated(left.plan) ? `a last resort (${lastResortText(left.plan)})` : 'unavailable'
      const text = `${step.text}, but ${left.name} is ${state}, so they go to ${serving.join(', ')}`
      steps.push({ ...step, state: 'warning', code: 'failed-over', text, ...skipped })
      continue
    }
    const resolver = split?.resolver ?? (taken.next as ResolverPlan)
    const made = chooseTarget(resolver, plan, upstreams, forwarded(request, taken, split))
    // Two splits may end at the same service but change requests differently.
    const chosen = targets.some(({ name: other }) => other === made.name) ? { ...made, name: `${made.name} #${i}` } : made
    const target = splits.length > 1 ? chosen.name : undefined
    if (split !== undefined && taken.next.kind === 'split')
      steps.push({ ...splitStep(split, share(taken.next, i), target, from), ...skipped })
    steps.push({ ...resolverStep(resolver, chosen, from), ...(target === undefined ? {} : { target }) })
    targets.push(chosen)
  }
  return { steps, targets }
}

/** True if a target of the upstream with this resource name is `destination`, or a subset of it. */
export function leadsTo(name: string, destination: ServiceName, { chains, upstreams }: RoutePlans): boolean {
  const isIt = (target: ServiceName) => isSameName(shown(target), shown(destination))
  const chain = chains.get(name)?.resource.chain
  const only = upstreams.get(name)?.resource
  if (chain === undefined) return only !== undefined && isIt(only)
  return Object.values(chain.targets).some(({ service, peer = '', partition }) =>
    isIt({ service, peer, partition: partition === chain.partition ? undefined : partition }),
  )
}

function chainStep({ nodes, startNode, default: isDefault, protocol, startVia, serviceName }: DiscoveryChain, from: From): WhyStep {
  const what = isDefault
    ? 'no router, splitter or resolver: calls go to the service itself'
    : `${Object.keys(nodes).length} nodes, from ${startNode}`
  const via = startVia.flatMap(from)
  const own = startNode.startsWith('router:') ? from(`service-router/${serviceName}`) : []
  const sources = [...own, ...via]
  return { step: 'chain', state: 'ok', text: `${what}; ${protocol}`, ...(sources.length > 0 ? { from: sources } : {}) }
}

function routeStep({ entry, via, rewrite, timeoutMs, retry, retriesAsked }: RoutePlan, count: number, from: From): WhyStep {
  const caught = !entry.endsWith(']')
  const text = caught ? `none of the ${count - 1} routes matches: the default route applies` : `${entry} matches`
  const details = [
    ...(rewrite === undefined ? [] : [`rewrites the path to begin with ${rewrite.to}`]),
    ...(timeoutMs === undefined ? [] : [timeoutMs === 0 ? 'no request timeout' : `request timeout ${timeoutMs} ms`]),
    ...(retry?.perTryMs ? [`each attempt times out after ${retry.perTryMs} ms`] : []),
    ...(retry === undefined ? [] : [retryText(retry, retriesAsked)]),
  ]
  return { step: 'route', state: 'ok', text, from: [entry, ...via].flatMap(from), ...(details.length > 0 ? { details } : {}) }
}

function retryText({ retries, statuses }: RetryLimits, asked: number): string {
  const times = retries === 1 ? 'once' : `${retries} times`
  const capped = asked > retries ? ` (${asked} configured, which is above the maximum)` : ''
  return `retries ${times}${capped}${statuses.length === 0 ? '' : `, also on status ${statusText(statuses)}`}`
}

/** Formats statuses as ranges, such as `500-599, 409`. */
function statusText(statuses: readonly number[]): string {
  const runs: [number, number][] = []
  for (const status of statuses) {
    const run = runs.at(-1)
    if (run !== undefined && run[1] === status - 1) run[1] = status
    else runs.push([status, status])
  }
  return runs.map(([from, to]) => (from === to ? `${from}` : `${from}-${to}`)).join(', ')
}

function share({ ends, total }: { ends: readonly number[]; total: number }, i: number): number {
  return ((ends[i]! - (i === 0 ? 0 : ends[i - 1]!)) / total) * 100
}

function splitStep({ entry, via }: SplitPlan, percent: number, target: string | undefined, from: From): WhyStep {
  const text = `${Number(percent.toFixed(2))}% of requests take ${entry}`
  return { step: 'split', state: 'ok', text, ...(target === undefined ? {} : { target }), from: [entry, ...via].flatMap(from) }
}

interface Chosen extends ReachedTarget {
  order: { name: string; usable: boolean; denial: string | undefined; lastResort: string | undefined }[]
  current: number
  ofSubset: string[]
}

/** Chooses the target as a newly started proxy would. A running proxy returns to a preferred target only after a delay. */
function chooseTarget(
  { targets, name }: ResolverPlan,
  { resource }: ChainPlan,
  upstreams: RoutePlans['upstreams'],
  request: RouteFacts,
): Chosen {
  const plans = targets.map(id => upstreams.get(resource.targets[id] ?? ''))
  const usable = plans.map(plan => plan !== undefined && plan.picker.size > 0)
  const home = followHealth(firstTarget, usable, 0).current
  const regular = plans.findIndex((plan, i) => usable[i] && !isDenial(plan) && !plan!.resource.lastResort)
  const current = isVacated(plans[home]) && !isDenial(plans[home]) && regular >= 0 ? regular : home
  const order = targets.map((id, i) => ({
    name: targetName(resource.chain, id),
    usable: usable[i]!,
    denial: denialOf(plans[i]),
    lastResort: lastResortText(plans[i]),
  }))
  // In an incomplete chain, resolvers may have no targets.
  return { name: order[current]?.name ?? name, plan: plans[current], request, order, current, ofSubset: subsetDetails(plans) }
}

function isVacated(plan: UpstreamPlan | undefined): boolean {
  return givesUpOwnCalls(plan?.resource.lastResort)
}

function lastResortText(plan: UpstreamPlan | undefined): string | undefined {
  const cause = plan?.resource.lastResort
  return cause && avoidanceText(cause, undefined)
}

/** Says why the target would deny the caller, if that is known. */
function denialOf(plan: UpstreamPlan | undefined): string | undefined {
  return plan?.problem?.code === 'not-imported' ? 'not imported for this caller' : plan?.resource.shareEndParts?.cause
}

function resolverStep({ entry, name }: ResolverPlan, { name: target, order, current, plan, ofSubset }: Chosen, from: From): WhyStep {
  const sources = entry === '' ? {} : { from: from(entry) }
  const list = order.map(({ name: each, usable, denial, lastResort }, i) => {
    const role = i === current ? 'uses' : denial && !usable ? 'skips' : usable && lastResort ? 'last resort:' : 'alternative:'
    const note = denial ?? (usable ? lastResort : 'unavailable')
    return `${role} ${each}${note ? ` (${note})` : ''}`
  })
  const back = `after a failover, a proxy returns to a preferred target once that has been healthy for ${failoverLimits.failBackMs / 1000} s`
  const details = order.length > 1 ? { details: [...list, ...ofSubset, back] } : {}
  const text = current === 0 ? `${name} resolves to ${target}` : `${name} has failed over to ${target}`
  if (plan === undefined) return { ...unreachable(text), ...sources, ...details }
  if (current > 0) return { step: 'resolver', state: 'warning', code: 'failed-over', text, ...sources, ...details }
  return { step: 'resolver', state: 'ok', text, ...sources, ...details }
}

function unreachable(text: string): WhyStep {
  const next = 'a target in another datacenter, or one that its peer does not export, cannot be reached from here'
  return { step: 'resolver', state: 'failed', code: 'unreachable-target', text: `${text}, which cannot be reached from here`, next }
}

function targetNames(chain: DiscoveryChain): string[] {
  return Object.keys(chain.targets).map(id => targetName(chain, id))
}

/** Formats a target as `api`, `api (v2)`, `api@west` or `team-b/default/api`. */
export function targetName(chain: DiscoveryChain, id: string): string {
  const { service = id, serviceSubset = '', peer = '', partition = chain.partition } = chain.targets[id] ?? {}
  if (partition !== chain.partition) return shown({ service, peer, partition })
  return `${service}${serviceSubset === '' ? '' : ` (${serviceSubset})`}${peer === '' ? '' : `@${peer}`}`
}
