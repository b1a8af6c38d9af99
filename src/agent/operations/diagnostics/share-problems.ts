/** Reports shares whose calls would fail, also while nobody calls, and those that expire or allow more than they state. */
import { adviceOf, advised, isthmus, withCommands } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { forEachInSlices } from '../../../lib/time/slices.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { routesOf } from '../../../mesh/access/partner-routes.ts'
import type { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import type { WhyReport } from '../../../mesh/explain/why-report.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import { isSameName, nameKey, someCaller } from '../../../mesh/names/service-name.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import { resumeAdvice, suspensionText } from '../../../mesh/sharing/suspension.ts'
import type { ShareRow } from '../../../wire/sharing/shares.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { isTerminating } from '../../state/catalog/entries/linked-services.ts'
import { servingInstances } from '../../state/catalog/liveness-check.ts'
import { VisibleTables } from '../../state/catalog/tables/visible-tables.ts'
import { allShareRows, readsAllShares } from '../../mesh/sharing/share-rows.ts'
import type { SharingView } from '../../mesh/sharing/sharing-view.ts'
import { downServices } from './causes.ts'
import { expiredEarly } from './clock-problems.ts'
import type { Facts } from './findings.ts'
import type { Found } from './problems.ts'

const warnsMs = 3 * 86_400_000

type Finding = Pick<Found, 'kind' | 'severity' | 'text' | 'advice'>

interface Routing {
  view: SharingView
  /** The `nameKey` of each service that has a router, a splitter or a resolver. */
  routed: ReadonlySet<string>
}

/** `known` are the problems that other rules have found. */
export async function shareProblems(facts: Facts, known: readonly Problem[], by: Authorizer): Promise<Found[]> {
  const { tables, datacenter, nowMs } = facts.scene
  const { view, rows } = await allShareRows(
    { tables, datacenter, mayRead: name => by.allows('intention', 'read', name), proxies: facts.streams },
    new VisibleTables(tables, { authorizer: by, onHidden() {} }),
    readsAllShares(by),
  )
  const routedTo = new Set(rows.flatMap(({ Targets = [], Peer }) => Targets.map(each => `${each}@${Peer}`)))
  const callable: ShareRow[] = []
  const found = tables
    .suspensions()
    .value.map((each): Found => ({ kind: 'share-ended', peer: each.peer, text: suspensionText(each), advice: resumeAdvice(each) }))
  await forEachInSlices(rows, row => {
    const { Service, Peer: peer, State } = row
    const peering = tables.peering(peer).value
    // `orphanedAccess` reports the shares with a peer that does not exist.
    if (!peering && State !== 'expired') return
    // A guest reaches a service whose name does not fit into a host name through an alias, which has a row of its own.
    const isBehindAlias = peering?.guest && guestHostProblem(Service, peer) && routedTo.has(`${Service}@${peer}`)
    const findings = [...ofNotes(row), ...(State === 'denied' || isBehindAlias ? [] : ofTerms(row, view, nowMs))]
    for (const each of findings) found.push({ ...each, service: Service, peer })
    const isOpen = (State === 'active' || State === 'export-only') && row.Exported && !row.IsBlocked && !isBehindAlias
    const isOwn = Service !== '*' && !row.RunsElsewhere
    if (isOpen && isOwn && peering && !hasEnded(peering) && by.allows('service', 'read', Service)) callable.push(row)
  })
  const down = downServices(known)
  const routing = { view, routed: new Set(chainNames(tables).value.map(nameKey)) }
  const byService = Map.groupBy(callable, row => row.Service)
  await forEachInSlices(byService, ([service, own]) => down.has(nameKey(service)) || found.push(...ofService(own, routing, facts, by)))
  return found
}

const nameOfRow = ({ Service, Caller, Peer }: ShareRow) => `${Service} for ${Caller && `${Caller}@`}${Peer}`

function* ofNotes({ Service, Notes = [], IsUnenforced }: ShareRow): Generator<Finding> {
  const advice = advised`see: ${isthmus`share ${Service}`}`
  for (const [at, text] of Notes.entries())
    yield { kind: 'share-mismatch', severity: at === 0 && IsUnenforced ? 'critical' : 'warning', text, advice }
}

function* ofTerms(row: ShareRow, view: SharingView, nowMs: number): Generator<Finding> {
  const { Service, Caller, Peer, State, Access, ExpiresAt } = row
  const renewal = row.Renewal && adviceOf({ Advice: row.Renewal, Command: row.Command })
  const name = nameOfRow(row)
  const pair = [Service, '--with', `${Caller || 'SERVICE'}@${Peer}`]
  const [share, unshare] = [() => isthmus`share ${pair}`, () => isthmus`unshare ${pair}`]
  if (row.ExpiredEarly)
    yield { kind: 'share-ended', severity: 'critical', text: `${name} ${expiredEarly(ExpiresAt)}`, advice: renewal ?? share() }
  else if (State === 'audited')
    yield { kind: 'share-mismatch', text: `${name} is open, because its denial is only audited`, advice: advised`to end it: ${unshare()}` }
  else if (row.IsBlocked)
    yield {
      kind: 'share-down',
      severity: 'critical',
      text: `${name} is shared, but every call is routed to a service that refuses it`,
      advice: advised`see: ${isthmus`share ${Service}`}`,
    }
  else if (State === 'expired')
    yield { kind: 'share-ended', text: `${name} ${Access}`, advice: renewal ?? advised`to remove it: ${unshare()}` }
  else if (Date.parse(ExpiresAt) - nowMs < warnsMs)
    yield {
      kind: 'share-expiring',
      text: `${name} expires at ${ExpiresAt}`,
      advice: renewal ?? advised`to extend it: ${isthmus`share ${pair} --for 30d`}`,
    }
  else if (Service === '*') return
  // The intention may be needed because an exported service routes to this one, so that is only a warning.
  else if (!row.Exported)
    yield { kind: 'share-mismatch', text: `${name}: ${Service} is not exported to ${Peer}`, advice: advised`to export it: ${share()}` }
  else if (Caller === '' && view.mayRead(Service) && !view.access.ofOrigin({ peer: Peer }, Service).some(each => each.isOpen))
    yield { kind: 'share-mismatch', text: `${name} is exported without an intention of its own`, advice: share() }
}

/** The codes of `why` that concern the service, and not one partner or the mesh gateway. */
const isOfService = ({ verdict, steps }: WhyReport) => {
  const failed = steps.find(each => each.state === 'failed')
  return verdict === 'unreachable' && !['peering', 'export', 'trust'].includes(failed?.step ?? '')
}

/** True if any sidecar of the service can take all its calls. Timeouts, retries and failover do not change that. */
function staysAtService(service: string, chain: DiscoveryChain | undefined): boolean {
  if (!chain || Object.values(chain.targets).some(each => each.serviceSubset)) return false
  return routesOf(service, chain).every(each => each.isFailover || isSameName(each.target, service))
}

/** Reports a service that no partner can reach. `why` is asked once for all partners, and not if a healthy sidecar takes all calls. */
function* ofService(
  rows: readonly ShareRow[],
  { view, routed }: Routing,
  { scene: { tables }, explain }: Facts,
  by: Authorizer,
): Generator<Found> {
  const { Service: service, Caller, Peer } = rows.find(row => !tables.peering(row.Peer).value?.guest) ?? rows[0]!
  const instances = tables.connectInstances(service).value
  const isRouted = routed.has(nameKey(service))
  const isLinked = instances.some(isTerminating)
  const isPlain = !isRouted && !isLinked
  const staysHere = !isRouted || (!rows.some(row => row.Members) && staysAtService(service, view.access.entries.chain?.(service)))
  if (staysHere && !isLinked && servingInstances(instances).healthy > 0) return
  // An export without a caller may be meant only for discovery, and a partner that has not accepted yet cannot call.
  const isNeeded = rows.some(row => row.Caller !== '' && tables.trustBundle(row.Peer).value)
  const about = {
    kind: 'share-down',
    severity: isNeeded ? 'critical' : 'warning',
    service,
    peer: rows.every(row => row.Peer === Peer) ? Peer : '',
  } as const
  const names = listed(rows.map(nameOfRow), 5)
  if (isPlain && instances.length === 0)
    return yield {
      ...about,
      text: `${names}: no such service has a sidecar, so calls fail`,
      advice: advised`start it, or run: ${isthmus`unshare ${service}`}`,
    }
  const readsAll = (['service', 'intention', 'node'] as const).every(each => by.allowsAll(each, 'read'))
  if (!readsAll || servingInstances(tables.gateways().value).healthy === 0) return
  const source = { service: Caller.replace('*', '') || someCaller, peer: Peer }
  const report = explain(source, service)
  if (isOfService(report))
    return yield { ...about, text: `${names}: ${report.text}`, advice: withCommands(report.next ?? '', report.commands) }
  for (const [member, peer] of new Map(rows.flatMap(({ Members = [], Peer: each }) => Members.map(name => [name, each] as const)))) {
    const found = explain({ ...source, peer }, member)
    const advice = advised`start it as a pod of that name or with --member ${member}; if it is gone: ${isthmus`unshare ${member}`}`
    if (isOfService(found)) yield { ...about, severity: 'warning', text: `the member ${member} of ${service}: ${found.text}`, advice }
  }
}
