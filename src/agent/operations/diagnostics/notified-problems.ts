/** Selects the problems that an agent posts to its webhook (agent/operations/notify), says which have ended, and reports a webhook that fails. */
import { hash } from 'node:crypto'
import { listed } from '../../../lib/text/listed.ts'
import { notifiesMeta } from '../../../mesh/catalog/single-host.ts'
import { identityOf } from '../../../mesh/diagnostics/problem-identity.ts'
import { kindOf } from '../../../mesh/diagnostics/problem-kinds.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { HookFailure, ProblemReading, ProblemState, Subject } from '../../../wire/cluster/notified-problems.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { CallEvidence } from './call-evidence.ts'
import { type Found, inOrder } from './problems.ts'

export interface ProblemLists {
  causes: readonly Problem[]
  /** Includes the consequences that `causes` omits. */
  all: readonly Problem[]
  evidence: Pick<CallEvidence, 'hasSuccess' | 'isGone' | 'isUnreported'>
  /** False until the proxies have had time to report. */
  isComplete: boolean
}

const blocksPosts = ({ kind, cause }: Problem) => kind === 'notify-failing' && cause !== 'heartbeat'

/** Anyone can cause `guest-refused`, so it is not posted, and neither is the failure to post. */
const isPosted = (problem: Problem) => problem.kind !== 'guest-refused' && !problem.isUnknown && !blocksPosts(problem)

/** `open` are the problems that the notifier has seen before. */
export function ofLeader({ causes, all, evidence, isComplete }: ProblemLists, open: readonly Subject[]): ProblemReading {
  const byIdentity = Map.groupBy(all, identityOf)
  const stateOf = (subject: Subject): ProblemState => {
    const same = byIdentity.get(identityOf(subject))
    if (same) return same.every(each => each.isUnknown) ? 'unknown' : 'open'
    const { seenIn } = kindOf(subject)
    if (seenIn === undefined || evidence.isGone(subject)) return 'ended'
    return (seenIn === 'calls' ? evidence.hasSuccess(subject) : !evidence.isUnreported(subject)) ? 'ended' : 'unproven'
  }
  return {
    problems: causes.filter(isPosted).map(problem => ({ problem, causes: byIdentity.get(identityOf(problem))!.map(fingerprint) })),
    states: open.map(stateOf),
    isComplete,
    obstacle: all.some(blocksPosts) ? 'no server posts the problems; "isthmus status" says why' : undefined,
  }
}

/** Returns a value that changes with the wording of a problem, but not with its numbers, ages and times. */
function fingerprint({ text }: Problem): string {
  return hash('sha256', text.replaceAll(/\d[\w.:%-]*/g, '')).slice(0, 8)
}

/** A server posts the cluster's problems, so a client agent posts only what no server can: that it has lost them. */
export function ofClientAgent(node: string, isConnected: boolean, open: readonly Subject[]): ProblemReading {
  const lost: Found = {
    kind: 'server-down',
    severity: 'critical',
    text: `${node} reaches no server. It serves with its last rules, and other problems may go unreported.`,
    advice: 'Start the first host or the servers, or repair the network between them and this host.',
  }
  const problems = inOrder(isConnected ? [] : [lost]).map(problem => ({ problem, causes: [] }))
  return { problems, states: open.map(() => (isConnected ? 'ended' : 'open')), isComplete: true }
}

export function hookProblem({ hook, cause }: HookFailure): Found {
  const text = `${hook === 'notify' ? 'Notifications are' : 'The heartbeat is'} not delivered: ${cause}.`
  return { kind: 'notify-failing', cause: hook, text, advice: 'Correct the URL, or let the agent reach it. The agent keeps retrying.' }
}

/** `hasPoster` is true if a running server has a webhook. */
export function* hookProblems({ heard, tables }: TrafficScene, hasPoster: boolean): Generator<Found> {
  yield* heard.flatMap(each => each.hookFailures ?? []).map(hookProblem)
  const hosts = hasPoster ? [] : tables.gateways().value.flatMap(({ node }) => (node.meta?.[notifiesMeta] ? node.node : []))
  if (hosts.length > 0)
    yield {
      kind: 'notify-failing',
      cause: 'no poster',
      text: `The cluster's problems are not posted, because no running server has the webhook of ${listed(hosts, 3)}.`,
      advice: 'Run "isthmus up --notify URL" on the first host too, or set notify_url_file on a server.',
    }
}
