/**
 * The checks of `isthmus check`. They combine the problems that `isthmus top` shows, the explanations of `isthmus why`, and TLS handshakes
 * with the gateways of peers. No request reaches an app.
 */
import type { AgentClient } from '../../../api-client/client.ts'
import { messageOf } from '../../../lib/errors.ts'
import { decode } from '../../../lib/shape.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { WhyReport, noAppCheck } from '../../../mesh/explain/why-report.ts'
import { hostOf } from '../../../mesh/plan/mesh-names.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { shortTime, skewLimitsMs, type TrafficSummary } from '../../../mesh/records/traffic-summary.ts'
import { probeEndpoints } from '../../../proxy/control/endpoint-probe.ts'
import type { ImportRow } from '../../../wire/imports.ts'
import { sharesPath, type ShareRow, shareStateOf } from '../../../wire/shares.ts'
import { allowedCaller, checkTerms, readImports } from '../import-list.ts'
import type { TokenView } from '../join-token.ts'
import { completeSummary } from '../top/top.ts'
import { Causes } from './causes.ts'
import { usableGuestShares } from './guest-shares.ts'
import { passingDespite, pathResults, type ServiceProbe } from './peer-paths.ts'
import { failed, groupsOf, listedOnce, ok, warning, type Result } from './result.ts'
import { someCaller } from '../../../mesh/names/service-name.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import { explains, kindOf, problemsOfCall } from '../../../mesh/records/problem-kinds.ts'

const dayMs = 86_400_000
const warnsMs = { backup: 7 * dayMs, share: 3 * dayMs }
const probesAtOnce = 16

const unchecked = (error: unknown) => [failed(`cannot be checked: ${messageOf(error)}`)]

export async function* runChecks(client: AgentClient): AsyncGenerator<[subject: string, results: Result[]]> {
  let summary: TrafficSummary
  try {
    ;({ summary } = await completeSummary(client, { limit: 1000 }))
  } catch (error) {
    return yield ['agent', [failed(messageOf(error))]]
  }
  // Compare expiry times with the server's clock, which may differ from this host's.
  const nowMs = Date.parse(summary.time)
  const skew = Math.abs(Date.now() - nowMs)
  const causes = new Causes(summary.problems)
  const partly = client.wasFiltered
    ? [warning('the token may not read everything, so problems may be missing', 'use a token with builtin/global-read-only')]
    : []
  yield [
    'agent',
    [
      ok(`${client.address} responds, in the cluster ${summary.datacenter}`),
      ...partly,
      ...(await checkOwnStore(client)),
      ...causes.take('agent'),
    ],
  ]
  yield [
    'certificates',
    [
      ...(await checkRoot(client, nowMs).catch(unchecked)),
      ...orElse(causes.take('certificates'), 'no certificate of a proxy is about to expire'),
    ],
  ]
  yield ['clocks', [checkClock(skew), ...causes.take('clocks'), ...(await checkEarlyTokens(client))]]
  if (summary.partition === undefined)
    yield ['backups', [...(await checkBackup(client, nowMs).catch(unchecked)), ...causes.take('backups')]]
  const allImports = await readImports(client)
  for (const each of summary.peers.filter(({ isGuest }) => !isGuest)) {
    const rows = allImports.filter(row => row.Peer === each.peer)
    const state = `the peering is ${each.state}${each.rttMs === undefined ? '' : `, with a round trip of ${shortTime(each.rttMs)}`}`
    const next = hasEnded(each) ? 'delete it, or establish it with a new token' : `isthmus peering read --name ${shellWord(each.peer)}`
    const imports = await checkImports(client, each.peer, rows, summary, causes).catch(unchecked)
    const silent = causes.take('peer', ({ kind, peer }) => kind === 'peer-silent' && peer === each.peer)
    const isNeeded = hasEnded(each) && rows.some(({ Consent }) => Consent === 'listed' || Consent === 'wildcard')
    const inactive = isNeeded ? failed(`${state}, so the calls that its imports allow fail`, next) : warning(state, next)
    const own = each.state === 'ACTIVE' ? [ok(state)] : silent.length > 0 && !isNeeded ? [] : [inactive]
    yield [
      `peer ${each.peer}`,
      [...own, ...silent, ...causes.take('peer', ({ peer }) => peer === each.peer), ...imports, ...checkTerms(rows, nowMs)],
    ]
  }
  const unknown = new Set(allImports.flatMap(({ Peer, Consent }) => (Consent === 'listed' && Peer !== '*' ? Peer : [])))
  for (const peer of unknown)
    if (!client.wasFiltered && !summary.peers.some(each => each.peer === peer))
      yield [
        `peer ${peer}`,
        [warning('it has imports, but there is no such peering', `establish it, or run: isthmus unimport --peer ${shellWord(peer)}`)],
      ]
  yield ['guests', checkGuests(summary, causes)]
  yield ['shares', [...(await checkShares(client, nowMs, causes, summary).catch(unchecked)), ...causes.take('shares')]]
  yield ['pods', causes.take('pods')]
  yield [
    'proxies and traffic',
    orElse(causes.take('traffic'), `no ${summary.problems.length > 0 ? 'other ' : ''}problem in the last seconds`),
  ]
}

/**
 * Checks the guests: partners that run no mesh, and call with client certificates. A refused guest connection is printed as ok, because
 * anyone on the internet can cause one, and a warning would fail `--strict`.
 */
function checkGuests({ peers }: TrafficSummary, causes: Causes): Result[] {
  const names = peers.flatMap(each => (each.isGuest ? each.peer : []))
  return [
    ...(names.length > 0 ? [ok(`registered: ${listedOnce(names)}`)] : []),
    ...causes.take('guests', each => each.kind === 'guest-refused').map(({ Text, Next }) => ok(`${Text}\n${Next}`)),
    ...causes.take('guests'),
  ]
}

function orElse(results: Result[], text: string): Result[] {
  return results.length > 0 ? results : [ok(text)]
}

/**
 * Checks the agent's own store, because the servers' traffic summary does not cover a client agent's disk. Reports nothing if the token
 * lacks `agent:read`.
 */
async function checkOwnStore(client: AgentClient): Promise<Result[]> {
  const self = await client.json<{ Stats?: { store?: { problem: string } } }>('GET', '/v1/agent/self').catch(() => undefined)
  return self?.Stats?.store ? [failed(self.Stats.store.problem)] : []
}

/**
 * Reports the active CA root if it is still valid. The server's own problems cover an expiring or expired root, with advice for its CA
 * provider.
 */
async function checkRoot(client: AgentClient, nowMs: number): Promise<Result[]> {
  const { Roots } = await client.json<{ Roots: { Active: boolean; NotAfter: string }[] }>('GET', '/v1/connect/ca/roots')
  return Roots.filter(root => root.Active && nowMs < Date.parse(root.NotAfter)).map(root =>
    ok(`the root certificate is valid until ${root.NotAfter}`),
  )
}

function checkClock(ms: number): Result {
  if (ms < skewLimitsMs.warning) return ok('this host agrees with the leading server')
  return (ms < skewLimitsMs.critical ? warning : failed)(
    `this host and the leading server differ by ${shortTime(ms)}`,
    'enable NTP on both',
  )
}

function expiredEarly(end: string): string {
  return `has expired although it ends at ${end}: the clock of a server was ahead, or is behind now`
}

/**
 * Reports ACL and join tokens that expired early because of a wrong clock. A list is skipped if the command's token may not read it, or if
 * the server is of an earlier release that lacks it.
 */
async function checkEarlyTokens(client: AgentClient): Promise<Result[]> {
  const list = <T>(path: string) => client.json<T[]>('GET', path).catch(() => [])
  const result = (name: string, end: string, command: string) =>
    failed(`${name} ${expiredEarly(end)}`, `if the clock is right now: isthmus ${command}`)
  const tokens = await list<{ AccessorID: string; Description: string; ExpirationTime: string }>('/v1/acl/tokens/expired-early')
  const joinTokens = await list<TokenView>('/v1/operator/join-tokens')
  return [
    ...tokens.map(({ AccessorID: id, Description, ExpirationTime }) =>
      result(`the token ${id}${Description && ` (${Description})`}`, ExpirationTime, `acl token reinstate --accessor-id ${id}`),
    ),
    ...joinTokens
      .filter(each => each.ExpiredEarly && each.Used < each.Uses)
      .map(({ ID, ExpirationTime }) => result(`the join token ${ID}`, ExpirationTime, `join-token reinstate ${ID}`)),
  ]
}

async function checkBackup(client: AgentClient, nowMs: number): Promise<Result[]> {
  const { SavedAt } = await client.json<{ SavedAt?: string }>('GET', '/v1/operator/backup')
  const ageMs = Math.max(0, nowMs - Date.parse(SavedAt ?? ''))
  const text = SavedAt ? `the latest one was requested ${shortTime(ageMs)} ago` : 'none is on record'
  return [ageMs < warnsMs.backup ? ok(text) : warning(text, 'isthmus snapshot save FILE')]
}

async function why(client: AgentClient, query: Record<string, string>): Promise<WhyReport> {
  const decoded = decode(WhyReport, await client.json('GET', '/v1/isthmus/why', { query }))
  if (!decoded.ok) throw new Error(`this version cannot read the response of ${client.address}`)
  return decoded.value
}

async function checkImports(
  client: AgentClient,
  peer: string,
  rows: readonly ImportRow[],
  summary: TrafficSummary,
  causes: Causes,
): Promise<Result[]> {
  const names = Object.keys(await client.json<object>('GET', '/v1/catalog/services', { query: { peer } }))
  const services = names.flatMap(name => /^(.+)-sidecar-proxy$/.exec(name)?.[1] ?? [])
  const results: Result[] = []
  const unreachable: (Unreachable & { service: string })[] = []
  const probes: ServiceProbe[] = []
  const sized = new Set<string>()
  const checkImport = async (service: string): Promise<ServiceProbe[]> => {
    const source = allowedCaller(rows, service, someCaller)
    if (source === undefined) {
      results.push(ok(`${service}@${peer} is not imported, so no local service may call it`))
      return []
    }
    const report = await why(client, { source, url: `http://${hostOf({ service, peer })}/` })
    if (report.verdict !== 'unreachable' && report.probe !== undefined)
      return (await probeEndpoints(report.probe, sized)).map(each => Object.assign(each, { service }))
    unreachable.push({ name: `${service}@${peer}`, service, report })
    return []
  }
  while (services.length > 0) {
    const batch = services.splice(0, probesAtOnce)
    const found = await Promise.all(batch.map(checkImport))
    // Retry refused probes one at a time, because the peer's connection limit may refuse concurrent handshakes.
    const refused = found.map(each => each.some(({ code }) => code === 'wrong-sni'))
    for (const [i, service] of batch.entries())
      probes.push(...(refused[i] && refused.includes(false) ? await checkImport(service) : found[i]!))
  }
  causes.explain(
    peer,
    unreachable.map(each => each.service),
  )
  const noGateway = unreachable.length > 0 ? causes.takePeerGateway(peer) : undefined
  const lines = groupsOf(
    unreachable,
    ({ report }) => noGateway ?? (report.code === 'peering-down' || report.code === 'no-gateway' ? report.code : report.text),
  ).map(group =>
    failed(
      `${listedOnce(group.map(each => each.name))}: ${noGateway?.text ?? group[0].report.text}`,
      noGateway?.advice ?? group[0].report.next,
    ),
  )
  const passing = await passingDespite(probes, peer, summary, async () => (await completeSummary(client, { limit: 1000 })).summary)
  return [...results, ...lines, ...pathResults(peer, probes, passing, causes)]
}

interface Unreachable {
  /** The share or the import, as its line of the report names it. */
  name: string
  report: WhyReport
}

async function checkShares(client: AgentClient, nowMs: number, causes: Causes, summary: TrafficSummary): Promise<Result[]> {
  const results: Result[] = []
  const unreachable: (Unreachable & { row: ShareRow })[] = []
  const rows = await client.json<ShareRow[]>('GET', sharesPath)
  const usable = summary.peers.some(each => each.isGuest) ? await usableGuestShares(client, rows, nowMs) : new Set()
  const reports = new Map<string, WhyReport>()
  const explain = async (row: ShareRow) => {
    const query = { source: `${row.Caller.replace('*', '') || someCaller}@${row.Peer}`, destination: row.Service }
    if (!usable.has(row)) return why(client, query)
    if (!reports.has(row.Service)) reports.set(row.Service, await why(client, query))
    return reports.get(row.Service)!
  }
  const healthy: ShareRow[] = []
  const orphaned = new Set(summary.problems.flatMap(each => (each.kind === 'access-orphaned' ? each.peer : [])))
  const critical = summary.problems.filter(each => each.severity === 'critical')
  for (const row of rows) {
    if (row.Suspension) results.push(warning(row.Suspension.Text, row.Suspension.Advice))
    if (orphaned.has(row.Peer) && shareStateOf(row) !== 'expired') continue
    results.push(...(row.Notes ?? []).map((note, at) => (at === 0 && row.IsUnenforced ? failed : warning)(note, undefined)))
    // A guest reaches a service whose name does not fit into a host name through an alias, which has a row of its own.
    const isBehindAlias =
      guestHostProblem(row.Service, row.Peer) &&
      summary.peers.some(each => each.isGuest && each.peer === row.Peer) &&
      rows.some(each => each.Peer === row.Peer && each.Targets?.includes(row.Service))
    const result =
      !['denied', 'suspended'].includes(shareStateOf(row)) && !isBehindAlias && (await checkShare(row, nowMs, () => explain(row)))
    if (result && 'report' in result && isGuestProblem(row.Peer, result.report, summary)) continue
    if (result && 'report' in result) unreachable.push({ ...result, row })
    // A share is not called healthy while a problem, which has a line of its own, fails its calls.
    else if (result && result.State === 'ok' && problemsOfCall(critical, { source: `@${row.Peer}`, destination: row.Service }).length > 0)
      continue
    else if (result && result.State === 'ok' && usable.has(row)) healthy.push(row)
    else if (result) results.push(result, ...(result.State === 'ok' ? await checkMembers(client, row) : []))
  }
  for (const group of groupsOf(healthy, each => each.Service))
    results.push(
      ok(
        `${group[0].Service} for ${listedOnce(group.map(each => `${each.Caller}@${each.Peer}`))} ${healthText(reports.get(group[0].Service)!)}`,
      ),
    )
  for (const group of groupsOf(unreachable, ({ report }) => (report.code === 'no-gateway' ? report.code : report.text))) {
    const { report, row } = group[0]
    // Two cases are only warnings. An export without a caller may be meant for discovery only. An intention for a service that is not
    // exported may be needed because an exported service routes to it.
    const isHarmless = report.code === 'not-exported' || group.every(each => each.row.Caller === '')
    const cause = isHarmless ? undefined : causes.takeCause(row.Service, report.code)
    const text = `${listedOnce(group.map(each => each.name))}: ${report.text}${cause ? `\n${cause.text}` : ''}`
    results.push((isHarmless ? warning : failed)(text, cause?.advice ?? report.next))
  }
  return groupsOf(results, each => each.Text).map(([each]) => each)
}

/** True if the summary has already reported why this guest cannot call. */
function isGuestProblem(peer: string, { code }: WhyReport, { peers, problems }: TrafficSummary): boolean {
  const isCause = (each: TrafficSummary['problems'][number]) =>
    ['guests', 'certificates'].includes(kindOf(each).section) && explains(each, code) && [peer, ''].includes(each.peer)
  return peers.some(each => each.isGuest && each.peer === peer) && problems.some(isCause)
}

async function checkMembers(client: AgentClient, { Service, Caller, Peer, Members = [] }: ShareRow): Promise<Result[]> {
  const results: Result[] = []
  for (const member of Members) {
    const { verdict, text } = await why(client, { source: `${Caller.replace('*', '') || someCaller}@${Peer}`, destination: member })
    const next = `start it as a pod of that name or with --member ${member}; if it is gone: isthmus unshare ${member}`
    if (verdict === 'unreachable') results.push(warning(`the member ${member} of ${Service}: ${text}`, next))
  }
  return results
}

async function checkShare(row: ShareRow, nowMs: number, explain: () => Promise<WhyReport>): Promise<Result | Unreachable | undefined> {
  const { Service, Caller, Peer, Access, ExpiresAt, ExpiredEarly, Renewal } = row
  const name = `${Service} for ${Caller && `${Caller}@`}${Peer}`
  const pair = `${shellWord(Service)} --with ${shellWord(`${Caller || 'SERVICE'}@${Peer}`)}`
  const share = `isthmus share ${pair}`
  if (ExpiredEarly) return failed(`${name} ${expiredEarly(ExpiresAt)}`, Renewal)
  if (shareStateOf(row) === 'audited')
    return warning(`${name} is open, because its denial is only audited`, `to end it: isthmus unshare ${pair}`)
  if (row.IsBlocked)
    return failed(`${name} is shared, but every call is routed to a service that refuses it`, `see: isthmus share ${shellWord(Service)}`)
  if (shareStateOf(row) === 'expired') return warning(`${name} ${Access}`, Renewal ?? `to remove it: isthmus unshare ${pair}`)
  const expiring =
    Date.parse(ExpiresAt) - nowMs < warnsMs.share
      ? warning(`${name} expires at ${ExpiresAt}`, Renewal ?? `to extend it: ${share} --for 30d`)
      : undefined
  if (Service === '*') return expiring
  const report = await explain()
  const { verdict } = report
  if (verdict === 'unreachable') return { name, report }
  if (Caller === '' && verdict === 'deny') return warning(`${name} is exported without an intention of its own`, share)
  return expiring ?? ok(`${name} ${healthText(report)}`)
}

function healthText({ steps }: WhyReport): string {
  const isUnchecked = steps.some(step => step.endpoints?.some(each => each.health === noAppCheck))
  return isUnchecked ? 'has a gateway and a proxy, but its app has no health check' : 'has a gateway and a healthy instance'
}
