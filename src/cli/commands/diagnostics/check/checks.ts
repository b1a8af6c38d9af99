/**
 * The checks of `isthmus check`: the problems that `isthmus status` shows, TLS handshakes with the gateways of peers, and the clock and the
 * store of this machine. Rules about the cluster belong in agent/operations/diagnostics.
 */
import { adviceOf, plainText, withCommands } from '../../../../lib/text/advice.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { noAppCheck, type WhyReport } from '../../../../mesh/explain/why-report.ts'
import {
  shortTime,
  skewLimitsMs,
  type TrafficSummary,
  type PeerCondition,
  type Problem,
} from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { ImportRow } from '../../../../wire/sharing/imports.ts'
import { sharesPath, type ShareRow } from '../../../../wire/sharing/shares.ts'
import { agentProblemsPath } from '../../../../wire/views/status.ts'
import type { CliContext } from '../../../context.ts'
import { readImports } from '../../sharing/import-list.ts'
import { completeSummary } from '../top/top.ts'
import { hostProblems } from '../../up/host-problems.ts'
import { Causes } from './causes.ts'
import { askWhy, probeImports } from './import-probes.ts'
import { passingDespite, pathResults } from './peer-paths.ts'
import { failed, groupsOf, listedOnce, ok, warning, type Result } from './result.ts'
import { someCaller, nameKey } from '../../../../mesh/names/service-name.ts'
import { kindOf, peerOutages } from '../../../../mesh/diagnostics/problem-kinds.ts'
import { crashesOnCurves, nodeToInstall } from '../../../../lib/tls/crashing-nodes.ts'

const peersAtOnce = 4

const unchecked = (error: unknown) => [failed(`cannot be checked: ${messageOf(error)}`)]
const nextOf = ({ next, commands }: WhyReport) => next && withCommands(next, commands)

export async function* runChecks(client: AgentClient, context: CliContext): AsyncGenerator<[subject: string, results: Result[]]> {
  let summary: TrafficSummary
  try {
    ;({ summary } = await completeSummary(client, { limit: 10_000, causes: 'true' }))
  } catch (error) {
    return yield ['agent', [failed(messageOf(error))]]
  }
  // Compare expiry times with the server's clock, which may differ from this host's.
  const nowMs = Date.parse(summary.time)
  const skew = Math.abs(Date.now() - nowMs)
  const local = await hostProblems(client, context)
  const causes = new Causes(summary.problems.filter(each => !local.supersedes(each.cause)))
  const partly = client.wasFiltered
    ? [warning('the token may not read everything, so problems may be missing', 'use a token with builtin/global-read-only')]
    : []
  yield [
    'agent',
    [
      ok(`${client.address} responds, in the cluster ${summary.datacenter}`),
      ...partly,
      ...(await agentProblems(client)),
      ...(await checkNode(client)),
      ...local.problems.map(({ Severity, Text, Advice }) => (Severity === 'critical' ? failed : warning)(Text, Advice)),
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
  yield ['clocks', [checkClock(skew), ...causes.take('clocks')]]
  if (summary.partition === undefined) {
    const problems = causes.take('backups')
    yield ['backups', problems.length > 0 ? problems : await checkBackup(client, nowMs).catch(unchecked)]
  }
  const imports = Map.groupBy(await readImports(client), row => row.Peer)
  const peers = summary.peers.filter(({ isGuest }) => !isGuest)
  while (peers.length > 0) {
    const check = async (each: PeerCondition): Promise<[string, Result[]]> => [
      `peer ${each.peer}`,
      await checkPeer(client, each, imports.get(each.peer) ?? [], summary, causes),
    ]
    yield* await Promise.all(peers.splice(0, peersAtOnce).map(check))
  }
  for (const peer of imports.keys()) yield [`peer ${peer}`, causes.take('peer', each => each.peer === peer)]
  yield ['guests', checkGuests(summary, causes)]
  yield ['shares', [...(await workingShares(client, summary).catch(unchecked)), ...causes.take('shares')]]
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
    ...causes.take('guests', each => each.kind === 'guest-refused').map(({ Text, Next = '' }) => ok(`${Text}\n${plainText(Next)}`)),
    ...causes.take('guests'),
  ]
}

function orElse(results: Result[], text: string): Result[] {
  return results.length > 0 ? results : [ok(text)]
}

/** Reports nothing if the token lacks `agent:read`. */
async function agentProblems(client: AgentClient): Promise<Result[]> {
  const problems = await client.json('GET', agentProblemsPath).catch(() => [])
  return problems.map(each => (each.Severity === 'critical' ? failed : warning)(each.Text, adviceOf(each)))
}

/** Printed as ok, because isthmus avoids the crash, and a warning would fail `--strict`. */
async function checkNode(client: AgentClient): Promise<Result[]> {
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  const versions = { 'the agent': self?.Stats?.runtime?.version?.replace('node ', '') ?? '', 'this command': process.version }
  const [who, version] = Object.entries(versions).find(([, each]) => crashesOnCurves(each)) ?? []
  if (who === undefined) return []
  return [
    ok(
      `${who} runs Node ${version}, which needs a built-in workaround for its crash on brainpool certificates\nfor the fix, install ${nodeToInstall}`,
    ),
  ]
}

/**
 * Reports the active CA root if it is still valid. The server's own problems cover an expiring or expired root, with advice for its CA
 * provider.
 */
async function checkRoot(client: AgentClient, nowMs: number): Promise<Result[]> {
  const { Roots } = await client.json('GET', '/v1/connect/ca/roots')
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

async function checkBackup(client: AgentClient, nowMs: number): Promise<Result[]> {
  const { SavedAt } = await client.json('GET', '/v1/operator/backup')
  const ageMs = Math.max(0, nowMs - Date.parse(SavedAt ?? ''))
  const text = SavedAt ? `the latest one was requested ${shortTime(ageMs)} ago` : 'none is on record, and none is due'
  return [ok(text)]
}

async function checkPeer(
  client: AgentClient,
  { peer, state, rttMs }: PeerCondition,
  rows: readonly ImportRow[],
  summary: TrafficSummary,
  causes: Causes,
): Promise<Result[]> {
  const outages = summary.problems.filter(each => each.severity === 'critical' && stopsPeer(each, peer))
  const problems = causes.take('peer', each => each.peer === peer)
  const trip = rttMs === undefined || outages.length > 0 ? '' : `, with a round trip of ${shortTime(rttMs)}`
  const own = state === 'ACTIVE' ? [ok(`the peering is ACTIVE${trip}`)] : []
  if (state === 'PENDING' && problems.length + outages.length === 0) return [ok('it has not accepted its invitation or token yet')]
  const lines = await checkImports(client, peer, rows, summary, causes).catch(unchecked)
  if (outages.length === 0) return [...own, ...problems, ...lines]
  // A failed probe only adds detail to a known outage.
  const outage = problems.find(each => outages.some(({ text }) => text === each.Text))
  for (const { State, Text } of lines) if (outage && State !== 'ok') outage.Text += `\n${Text}`
  return [...own, ...problems, ...lines.filter(each => each.State === 'ok')]
}

function stopsPeer({ kind, peer }: Problem, name: string): boolean {
  return peer === name ? peerOutages.includes(kind) || kind === 'clock-skew' : peer === '' && kind.startsWith('gateway-')
}

async function checkImports(
  client: AgentClient,
  peer: string,
  rows: readonly ImportRow[],
  summary: TrafficSummary,
  causes: Causes,
): Promise<Result[]> {
  const { probes, unimported, unreachable } = await probeImports(client, peer, rows)
  const reported = new Set(summary.problems.flatMap(each => (kindOf(each).isSymptom ? [] : nameKey(each.destination))))
  const unexplained = unreachable.filter(each => !reported.has(nameKey(`${each.service}@${peer}`)) && each.report.code !== 'not-exported')
  causes.explain(
    peer,
    unexplained.map(each => each.service),
  )
  const passing = await passingDespite(probes, peer, summary, async () => (await completeSummary(client, { limit: 1000 })).summary)
  return [
    ...unimported.map(service => ok(`${service}@${peer} is not imported, so no local service may call it`)),
    ...groupsOf(unexplained, each => each.report.code).map(group =>
      failed(`${listedOnce(group.map(each => `${each.service}@${peer}`))}: ${group[0].report.text}`, nextOf(group[0].report)),
    ),
    ...pathResults(peer, probes, passing, causes),
  ]
}

/** Checks the shares that no problem concerns. */
async function workingShares(client: AgentClient, { problems, peers }: TrafficSummary): Promise<Result[]> {
  const guests = new Set(peers.flatMap(each => (each.isGuest ? each.peer : [])))
  const connected = new Set(peers.flatMap(each => (each.state === 'ACTIVE' ? each.peer : [])))
  const serious = problems.filter(each => each.severity === 'critical' || kindOf(each).section === 'shares')
  const concerns = ({ Service, Peer, Targets = [] }: ShareRow, { kind, peer, service, cause }: Problem) =>
    [Peer, ''].includes(peer) && (cause !== undefined || kind.startsWith('gateway-') || ['', Service, ...Targets].includes(service))
  const rows = await client.json('GET', sharesPath)
  const active = rows.filter(row => row.State === 'active' && row.Service !== '*')
  const working = active.filter(row => !row.RunsElsewhere && !serious.some(each => concerns(row, each)))
  const elsewhere = active.filter(row => row.RunsElsewhere).map(row => row.Service)
  const results =
    elsewhere.length > 0 ? [ok(`exported to a sameness group, and not running in this cluster: ${listedOnce(elsewhere)}`)] : []
  for (const group of groupsOf(working, row => row.Service)) {
    const { Service, Caller, Peer } = group[0]
    const source = `${Caller.replace('*', '') || someCaller}@${Peer}`
    const report = await askWhy(client, { source, destination: Service })
    const { verdict, steps, text } = report
    if (verdict === 'unreachable' && connected.has(Peer)) results.push(failed(`${Service} for ${Caller}@${Peer}: ${text}`, nextOf(report)))
    const isUnchecked = steps.some(step => step.endpoints?.some(each => each.health === noAppCheck))
    const health = isUnchecked ? 'a proxy, but its app has no health check' : 'a healthy instance'
    for (const some of verdict === 'unreachable' ? [] : groupsOf(group, row => guests.has(row.Peer) || row))
      results.push(ok(`${Service} for ${listedOnce(some.map(each => `${each.Caller}@${each.Peer}`))} has a gateway and ${health}`))
  }
  return results
}
