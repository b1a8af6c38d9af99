/**
 * Reports problems of the servers and their store. A token sees only the servers whose nodes it may read, and needs `operator:read` for
 * details.
 */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { StoreMember } from '../../nodes/servers/servers.ts'
import type { Found } from './problems.ts'
import { replacedAdvice } from '../../../wire/cluster/replaced-server.ts'

/** The health of the servers, as `operator autopilot state` shows it. */
export interface ServersHealth {
  servers: readonly { server: { node: string }; isAlive: boolean; isHealthy: boolean }[]
  storeMembers: readonly StoreMember[] | undefined
  failureTolerance: number
}

export interface ServerFacts {
  ownNode: string
  /** The servers' health, or the error message if the store could not list its members. Undefined if the health was not requested. */
  health: ServersHealth | string | undefined
  /** The nodes of live servers that did not respond to the request for their traffic reports. */
  silent: readonly string[]
  writeFailures: readonly { node: string; message: string }[]
  fullDisks: readonly { node: string; directory: string }[]
}

export function* replacedProblems({ heard, tables, nowMs }: TrafficScene): Generator<Found> {
  const seen = Math.max(...heard.map(each => each.laterGeneration ?? 0))
  if (seen <= tables.generation) return
  // A generation is the time at which its server took over, so a clock that was ahead makes a former server look like a later one.
  const cause =
    seen > nowMs
      ? `That time is ${shortTime(seen - nowMs)} in the future, so that server's clock was ahead, and it may be older than this one.`
      : 'Either it has replaced this server, or its clock was ahead.'
  yield {
    kind: 'server-replaced',
    severity: 'critical',
    text: `Proxies, agents or peers refuse this server, because they have seen one that was restored from a backup at ${new Date(seen).toISOString()}. ${cause} They apply no change that is made here.`,
    advice: replacedAdvice(seen),
  }
}

export const unprotectedProblem: Found = {
  kind: 'security-unchosen',
  severity: 'critical',
  text: 'ACLs do not protect this cluster, so every account on its hosts can get any private key and change any intention.',
  advice:
    'To protect it without an outage, follow docs/acl.md#enable-acls-in-a-running-cluster. To keep it open, set secure = false on each server, and restart it.',
}

const seeState = advised`See ${isthmus`operator autopilot state`}.`

/**
 * Returns the server problems for partitions other than `default`. They state only the effect on that partition, without server names or
 * errors.
 */
export function* serverProblemsForTeams({ silent, writeFailures }: ServerFacts): Generator<Found> {
  const advice = 'Tell the operator of the cluster.'
  if (writeFailures.length > 0)
    yield { kind: 'store-failing', severity: 'critical', text: 'Writes fail at a server; calls continue.', advice }
  if (silent.length > 0)
    yield { kind: 'server-silent', text: 'A server does not report the traffic of its proxies, so the rates may be too low.', advice }
}

export function* serverProblems({ ownNode, health, silent, writeFailures, fullDisks }: ServerFacts, by: Authorizer): Generator<Found> {
  const isOperator = by.allows('operator', 'read')
  const sees = (node: string) => isOperator || by.allows('node', 'read', node)
  const storeFailing = (text: string, message: string): Found => ({
    kind: 'store-failing',
    severity: 'critical',
    text: isOperator ? `${text}: ${message}.` : `${text}.`,
    advice: isOperator ? 'Calls continue, but changes fail.' : 'The log of the server says why.',
  })
  for (const { node, message } of writeFailures) if (sees(node)) yield storeFailing(`Writes fail at server ${node}`, message)
  for (const { node, directory } of fullDisks.filter(each => sees(each.node)))
    yield {
      kind: 'store-failing',
      severity: 'critical',
      text: `The disk of server ${node} is full, so it cannot store a new cluster key, and its backups would lack that key.`,
      advice: isOperator ? `Free some space for ${directory}.` : 'Tell the operator of the cluster.',
    }
  for (const node of silent.filter(sees)) {
    const text = `Server ${node} does not report the traffic of its proxies, so the rates may be too low.`
    yield { kind: 'server-silent', text, advice: advised`Check its state and version: ${isthmus`members`}` }
  }
  if (health === undefined) return
  if (typeof health === 'string') {
    if (sees(ownNode)) yield storeFailing('etcd does not answer', health)
    return
  }
  const { servers, storeMembers = [], failureTolerance } = health
  const margin = failureTolerance === 0 ? '; one more failure may stop all writes' : ''
  for (const { server, isAlive, isHealthy } of servers) {
    const { node } = server
    if (isHealthy || silent.includes(node) || !sees(node)) continue
    if (isAlive)
      yield {
        kind: 'server-down',
        text: `Server ${node} is cut off from etcd or from the leading server${margin}.`,
        advice: 'Read its log.',
      }
    else
      yield {
        kind: 'server-down',
        text: `Server ${node} is down${margin}.`,
        advice: advised`Start it, or remove it: ${isthmus`force-leave ${node}`}`,
      }
  }
  if (sees(ownNode) && storeMembers.some(each => each.needsCompaction)) {
    const text = 'etcd does not allow the servers to compact its history, and will fill up.'
    yield { kind: 'store-failing', text, advice: 'Start its members with --auto-compaction-retention=5m.' }
  }
  for (const { name, address, isHealthy, problem, reason, stray } of sees(ownNode) ? storeMembers : []) {
    if (isHealthy) continue
    const member = isOperator ? `member ${name} (${address})` : 'a member'
    if (problem !== undefined) yield storeFailing(`etcd rejects writes because of ${member}`, problem)
    else if (stray) {
      const advice = 'Add it to the cluster again with an empty directory, or correct store.etcd.endpoints.'
      yield { kind: 'store-member-down', text: `In etcd, ${member} belongs to another cluster${margin}.`, advice }
    } else if (reason?.includes('certificate')) {
      const text = `This server cannot open a new connection to ${member} of etcd${isOperator ? `: ${reason}` : ''}.`
      yield {
        kind: 'store-member-down',
        severity: 'critical',
        text,
        advice: 'Renew the certificates of etcd and its clients; do not restart any server until then.',
      }
    } else
      yield {
        kind: 'store-member-down',
        text: `In etcd, ${member} does not answer${margin}.`,
        advice: advised`Start or replace it. ${seeState}`,
      }
  }
}
