/** The checks of `isthmus check`, from the problems of `top`, the steps of `why`, and TLS handshakes with the gateways of peers. No request reaches an app. */
import type { AgentClient } from '../../../api-client/client.ts'
import { messageOf } from '../../../lib/errors.ts'
import { decode } from '../../../lib/shape.ts'
import { shellWord } from '../../../lib/shell-word.ts'
import { WhyReport } from '../../../mesh/explain/why-report.ts'
import { hostOf } from '../../../mesh/mesh-names.ts'
import { hasEnded } from '../../../mesh/peering.ts'
import { shortTime, skewLimitsMs, type PeerCondition, type Problem, type TrafficSummary } from '../../../mesh/traffic-summary.ts'
import type { ImportRow } from '../../../wire/imports.ts'
import { sharesPath, type ShareRow } from '../../../wire/shares.ts'
import { withFlags } from '../../with-flags.ts'
import { allowedCaller, checkTerms, readImports } from '../import-list.ts'
import type { TokenView } from '../join-token.ts'
import { completeSummary } from '../top/top.ts'
import { probeEndpoints } from '../why/probe.ts'

export interface Result {
  State: 'ok' | 'warning' | 'failed'
  Text: string
  Next?: string | undefined
}

const dayMs = 86_400_000
const warnsMs = { backup: 7 * dayMs, share: 3 * dayMs }
const probesAtOnce = 16
/** Stands for any caller. */
const someCaller = 'isthmus-check'

const ok = (Text: string): Result => ({ State: 'ok', Text })
const warning = (Text: string, Next?: string): Result => ({ State: 'warning', Text, Next })
const failed = (Text: string, Next?: string): Result => ({ State: 'failed', Text, Next })
const unchecked = (error: unknown) => [failed(`cannot be checked: ${messageOf(error)}`)]

export async function* runChecks(client: AgentClient, sameAgent: string): AsyncGenerator<[subject: string, results: Result[]]> {
  let summary: TrafficSummary
  try {
    ;({ summary } = await completeSummary(client, { limit: 1000 }))
  } catch (error) {
    return yield ['agent', [failed(messageOf(error))]]
  }
  // Expiries go by the clock of the server, which may differ from that of this host.
  const nowMs = Date.parse(summary.time)
  const skew = Math.abs(Date.now() - nowMs)
  const left = new Set(summary.problems)
  const problems = (kinds: RegExp, peer?: string) =>
    [...left].filter(each => kinds.test(each.kind) && (peer ?? each.peer) === each.peer && left.delete(each)).map(resultOf)
  const partly = client.wasFiltered
    ? [warning('the token may not read everything, so problems may be missing', 'use a token with builtin/global-read-only')]
    : []
  yield [
    'agent',
    [
      ok(`${client.address} responds, in the cluster ${summary.datacenter}`),
      ...partly,
      ...(await checkOwnStore(client)),
      ...problems(/^(?:store|server|agent)-/),
    ],
  ]
  yield [
    'certificates',
    [
      ...(await checkRoot(client, nowMs).catch(unchecked)),
      ...orElse(problems(/^certificate-/), 'no certificate of a proxy is about to expire'),
    ],
  ]
  yield ['clocks', [checkClock(skew), ...problems(/^clock-/), ...(await checkEarlyTokens(client, sameAgent))]]
  if (summary.partition === undefined)
    yield ['backups', [...(await checkBackup(client, nowMs).catch(unchecked)), ...problems(/^(?:backup|restore)-/)]]
  const allImports = await readImports(client)
  for (const each of summary.peers) {
    const rows = allImports.filter(row => row.Peer === each.peer)
    const state = `the peering is ${each.state}${each.rttMs === undefined ? '' : `, with a round trip of ${shortTime(each.rttMs)}`}`
    const next = hasEnded(each) ? 'delete it, or establish it with a new token' : `isthmus peering read --name ${shellWord(each.peer)}`
    const imports = await checkImports(client, each, rows).catch(unchecked)
    yield [
      `peer ${each.peer}`,
      [
        each.state === 'ACTIVE' ? ok(state) : warning(state, next),
        ...problems(/^(?:peer|gateway)-/, each.peer),
        ...imports,
        ...checkTerms(rows, nowMs),
      ],
    ]
  }
  yield ['shares', [...(await checkShares(client, sameAgent, nowMs).catch(unchecked)), ...problems(/^member-/)]]
  yield ['proxies and traffic', orElse(problems(/./), `no ${summary.problems.length > 0 ? 'other ' : ''}problem in the last seconds`)]
}

function resultOf({ severity, text, advice }: Problem): Result {
  return (severity === 'critical' ? failed : warning)(text, advice)
}

function orElse(results: Result[], text: string): Result[] {
  return results.length > 0 ? results : [ok(text)]
}

/** The summary comes from the servers, which do not know the disk of a client agent. A token without `agent:read` learns nothing here. */
async function checkOwnStore(client: AgentClient): Promise<Result[]> {
  const self = await client.json<{ Stats?: { store?: { problem: string } } }>('GET', '/v1/agent/self').catch(() => undefined)
  return self?.Stats?.store ? [failed(self.Stats.store.problem)] : []
}

/** The server reports a root that needs attention, with the step that suits its provider. */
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

/** Leaves out what the token may not list, and what an earlier server does not know. */
async function checkEarlyTokens(client: AgentClient, sameAgent: string): Promise<Result[]> {
  const list = <T>(path: string) => client.json<T[]>('GET', path).catch(() => [])
  const result = (name: string, end: string, command: string) =>
    failed(`${name} ${expiredEarly(end)}`, withFlags(`if the clock is right now: isthmus ${command}`, sameAgent))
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

async function checkImports(client: AgentClient, { peer }: PeerCondition, rows: readonly ImportRow[]): Promise<Result[]> {
  const names = Object.keys(await client.json<object>('GET', '/v1/catalog/services', { query: { peer } }))
  const services = names.flatMap(name => /^(.+)-sidecar-proxy$/.exec(name)?.[1] ?? [])
  const results: Result[] = []
  while (services.length > 0)
    results.push(
      ...(
        await Promise.all(
          services.splice(0, probesAtOnce).map(service => checkImport(client, service, peer, allowedCaller(rows, service, someCaller))),
        )
      ).flat(),
    )
  return results
}

async function checkImport(client: AgentClient, service: string, peer: string, source: string | undefined): Promise<Result[]> {
  if (source === undefined) return [ok(`${service}@${peer} is not imported, so no local service may call it`)]
  const { verdict, text, next, probe } = await why(client, { source, url: `http://${hostOf({ service, peer })}/` })
  if (verdict === 'unreachable' || probe === undefined) return [failed(`${service}@${peer}: ${text}`, next)]
  return (await probeEndpoints(probe)).map(({ at, code, text: outcome }) => {
    if (code === undefined) return ok(`${service}@${peer} is reachable through ${at}`)
    const firewall = code === 'gateway-unreachable' ? `check that firewalls let this host connect to ${at}, and ` : ''
    return failed(`${service}@${peer}: ${at} ${outcome}`, `${firewall}ask the operator of ${peer} to run isthmus check`)
  })
}

async function checkShares(client: AgentClient, sameAgent: string, nowMs: number): Promise<Result[]> {
  const results: Result[] = []
  for (const row of await client.json<ShareRow[]>('GET', sharesPath)) {
    const result = row.Access !== 'denied' && (await checkShare(client, row, nowMs))
    if (result) results.push(result)
    if (result && result.State === 'ok') results.push(...(await checkMembers(client, row)))
  }
  return [...new Map(results.map(each => [each.Text, each])).values()].map(each => ({
    ...each,
    Next: each.Next && withFlags(each.Next, sameAgent),
  }))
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

async function checkShare(
  client: AgentClient,
  { Service, Caller, Peer, Access, ExpiresAt, ExpiredEarly, Renewal }: ShareRow,
  nowMs: number,
): Promise<Result | undefined> {
  const name = `${Service} for ${Caller && `${Caller}@`}${Peer}`
  const pair = `${shellWord(Service)} --with ${shellWord(`${Caller || 'SERVICE'}@${Peer}`)}`
  const share = `isthmus share ${pair}`
  if (ExpiredEarly) return failed(`${name} ${expiredEarly(ExpiresAt)}`, Renewal)
  if (Access.startsWith('expired')) return warning(`${name} ${Access}`, Renewal ?? `to remove it: isthmus unshare ${pair}`)
  const expiring =
    Date.parse(ExpiresAt) - nowMs < warnsMs.share
      ? warning(`${name} expires at ${ExpiresAt}`, Renewal ?? `to extend it: ${share} --for 30d`)
      : undefined
  if (Service === '*') return expiring
  const { verdict, text, next, code } = await why(client, {
    source: `${Caller.replace('*', '') || someCaller}@${Peer}`,
    destination: Service,
  })
  // The export may be for discovery only, and the intention for the target of an exported name.
  if (verdict === 'unreachable') return (Caller === '' || code === 'not-exported' ? warning : failed)(`${name}: ${text}`, next)
  if (Caller === '' && verdict === 'deny') return warning(`${name} is exported without an intention of its own`, share)
  return expiring ?? ok(`${name} has a gateway and a healthy instance`)
}
