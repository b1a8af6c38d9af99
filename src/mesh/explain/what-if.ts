/** Previews a change of config entries: the boundary cases whose outcome would change. */
import type { TerminatingGateway } from '../config/terminating-entry.ts'
import { neverExported } from '../routing/exported.ts'
import { edgeEntries } from './edge-gateways.ts'
import { certificateGaps, edgeCases, EdgeOutcomes, isAffected } from './what-if-edge.ts'
import { boundaryCases, boundaryLimits, otherService, type BoundaryCase, type CaseScope } from './boundary-cases.ts'
import type { EntryName, EntrySet } from '../validation/entry-set.ts'
import { nameKey } from '../names/service-name.ts'
import { requestFacts } from '../routing/forwarded.ts'
import type { Claims, TokenReader } from '../authorization/jwt.ts'
import { Outcomes, routingText, type Outcome, type OutcomeCall, type OutcomeContext, type CallEnds } from './outcome.ts'
import type { Verdict } from './why-report.ts'
import { byteString } from '../match/path.ts'
import { groupReferringKinds, groupsNamedBy } from '../sharing/group-expansion.ts'
import { isOwnName } from '../routing/own-name.ts'

export interface ChangedCase {
  call: BoundaryCase
  before: Outcome
  after: Outcome
}

export interface WhatIf {
  changed: ChangedCase[]
  /** Number of cases tested. */
  tried: number
  unsampled: string[]
  cut: boolean
  /** Descriptions of other things that were not tested. */
  gaps: string[]
}

export interface WhatIfContext extends OutcomeContext {
  /**
   * The registered services: `inMesh` have a sidecar or native support, `outside` have neither. If this is absent, the links of terminating
   * gateways are ignored.
   */
  registered?: { inMesh: readonly string[]; outside: readonly string[] } | undefined
}

export function* whatIf(
  before: EntrySet,
  after: EntrySet,
  services: readonly string[],
  context: WhatIfContext,
  scope?: CaseScope,
): Generator<void, WhatIf> {
  const sets = [before, after] as const
  const linked = sets.map(set => linkedIn(set, context))
  const [then, now] = sets.map((set, i) => {
    const isUnlinked = (service: string) => !linked[i]!.has(nameKey(service)) && linked[1 - i]!.has(nameKey(service))
    return new Outcomes(set, { ...context, isUnlinked })
  }) as [Outcomes, Outcomes]
  const found: WhatIf = { changed: [], tried: 0, unsampled: [], cut: false, gaps: missingGroups(after) }
  const unsampled = new Set<string>()
  const reached = (i: number) => () => [...(context.registered?.inMesh ?? services), ...linked[i]!.values()]
  const gateways = new Map(sets.flatMap(edgeEntries).map(entry => [`${entry.kind}/${nameKey(entry.name)}`, entry]))
  for (const entry of gateways.values()) {
    const versions = [new EdgeOutcomes(entry, before, then, reached(0)), new EdgeOutcomes(entry, after, now, reached(1))] as const
    if (scope?.names && !isAffected(versions, scope.names)) continue
    found.gaps.push(...certificateGaps(entry.name, versions))
    const seen = new Set<string>()
    for (const call of edgeCases(entry.name, versions, unsampled)) {
      if ((found.cut = found.tried >= (scope?.maxCases ?? boundaryLimits.cases))) break
      yield
      if (seen.size < seen.add(JSON.stringify(call)).size)
        compare(
          call,
          found,
          versions.map(each => asked => each.of(call.origin, asked)),
        )
    }
    if (found.cut) break
  }
  const inMesh = yield* boundaryCases(sets, [...new Set([...services, ...linked.flatMap(each => [...each.values()])])], scope)
  for (const call of inMesh.cases) {
    // Lets a server do other work between two calls.
    yield
    if (sets.some(set => isOwnName(call.source.peer, context.datacenter, set))) continue
    compare(call, found, [asked => then.of(asked), asked => now.of(asked)])
  }
  return { ...found, unsampled: [...new Set([...unsampled, ...inMesh.unsampled])], cut: found.cut || inMesh.cut }
}

function missingGroups(entries: EntrySet): string[] {
  return groupReferringKinds.flatMap(kind =>
    entries.all(kind).flatMap(entry =>
      groupsNamedBy(entry)
        .filter(name => !entries.samenessGroup(name))
        .map(name => `this change would be refused: ${kind}/${entry.name} would name the missing sameness-group ${name}`),
    ),
  )
}

function compare(call: BoundaryCase, found: WhatIf, judges: readonly ((call: OutcomeCall) => Outcome)[]): void {
  const { source, destination, method, target, headers, claims } = call
  const asked = { source, destination, request: requestFacts(method, byteString(target), headers), tokens: claimsReader(claims) }
  const [before, after] = judges.map(judge => judge(asked)) as [Outcome, Outcome]
  found.tried += 1
  if (visibleOutcome(before) !== visibleOutcome(after)) found.changed.push({ call, before, after })
}

/** The services that only a terminating gateway leads to, by `nameKey`. */
function linkedIn(set: EntrySet, { registered }: WhatIfContext): Map<string, string> {
  const names = linkNames(set.all('terminating-gateway'))
  if (registered === undefined || names.length === 0) return new Map()
  const inMesh = new Set(registered.inMesh.map(nameKey))
  const all = names.includes('*') ? [...names, ...registered.outside.filter(name => name !== neverExported)] : names
  return new Map(all.filter(name => name !== '*' && !inMesh.has(nameKey(name))).map(name => [nameKey(name), name]))
}

function linkNames(entries: readonly (TerminatingGateway | undefined)[]): string[] {
  return entries.flatMap(entry => entry?.services ?? []).map(({ name }) => name)
}

const routingKinds = ['service-router', 'service-splitter', 'service-resolver'] as const

/** The kinds of entries that affect only the clients of ingress and API gateways. */
export const edgeEntryKinds = [
  'ingress-gateway',
  'api-gateway',
  'http-route',
  'tcp-route',
  'inline-certificate',
  'file-system-certificate',
] as const

/** Returns the services whose calls the changed entries affect, by `nameKey`; undefined if any service may be affected. */
export function affectedNames(before: EntrySet, after: EntrySet, changed: readonly EntryName[]): Set<string> | undefined {
  const rowsOf = (set: EntrySet) => new Map((set.exports?.services ?? []).map(row => [JSON.stringify(row), row.name]))
  const [then, now] = [rowsOf(before), rowsOf(after)]
  const exported = [...then, ...now].flatMap(([row, name]) => (then.has(row) && now.has(row) ? [] : name))
  const names = changed.flatMap(({ kind, name }) => {
    if (kind === 'terminating-gateway') return linkNames([before.get(kind, name), after.get(kind, name)])
    // Imports affect the names whose chains lead to a peer.
    if (kind === 'imported-services') return routingKinds.flatMap(each => after.all(each).map(entry => entry.name))
    if (edgeEntryKinds.some(each => each === kind)) return []
    return kind === 'exported-services' ? exported : kind.startsWith('service-') ? name : '*'
  })
  return names.includes('*') ? undefined : new Set(names.map(nameKey))
}

/**
 * True if the call may succeed before the change, and would fail at one or more targets after it. A call from the placeholder caller
 * (`otherService`) counts only if it was known to be allowed. Without that exception, every change to a call that a peer or another
 * partition authorizes would seem to break the placeholder's call.
 */
export function breaks({ call, before, after }: ChangedCase): boolean {
  const isRefusal = (verdict: Verdict) => verdict === 'deny' || verdict === 'unreachable'
  const verdictsOf = ({ verdict, targets }: Outcome) => (verdict === 'depends' ? targets.map(each => each.verdict) : [verdict])
  const [then, now] = [verdictsOf(before), verdictsOf(after)]
  const mayPass = then.includes('allow') || (then.includes('unknown') && call.source.service !== otherService)
  return mayPass && now.some(isRefusal) && (now.every(isRefusal) || !then.some(isRefusal))
}

export function requestText({ call: { method, target, headers, claims } }: { call: Omit<BoundaryCase, keyof CallEnds> }): string {
  const more = [...headers.map(pair => pair.join(': ')), ...Object.keys(claims).map(each => `a token of ${each}`)]
  return `${method} ${target}${more.length === 0 ? '' : ` with ${more.join(', ')}`}`
}

/** Returns one line for each reason why something was not tested. */
export function gapsOf({ unsampled, cut, gaps }: WhatIf): string[] {
  const lines = [...unsampled.map(pattern => `not tested: found no text that matches the regex ${pattern}`), ...gaps]
  return cut ? [...lines, 'incomplete: the rules need more test calls than the maximum'] : lines
}

export function claimsReader(claims: Record<string, Claims>): TokenReader {
  return { claims: provider => (Object.hasOwn(claims, provider) ? claims[provider] : undefined) }
}

/** Summarizes the part of an outcome that a caller notices: the verdict, the targets and their routing, but not the rule that decided. */
function visibleOutcome(outcome: Outcome): string {
  return `${outcome.verdict} ${outcome.targets.map(each => `${each.target}=${each.verdict}`).join()} ${routingText(outcome)}`
}
