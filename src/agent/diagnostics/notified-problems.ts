/** Selects the problems that an agent posts to its webhook (agent/notify), and reports a webhook that fails. */
import { identityOf } from '../../mesh/records/problem-identity.ts'
import type { Problem } from '../../mesh/records/traffic-summary.ts'
import { type Found, inOrder } from './problems.ts'

export interface ProblemReading {
  problems: Problem[]
  /** True for a problem that may last, although it is not among `problems`. */
  isHidden: (problem: Problem) => boolean
}

export interface HookFailure {
  hook: 'notify' | 'heartbeat'
  cause: string
}

/** `all` includes the consequences that `causes` omits. Anyone can cause `guest-refused`, so it is not posted, and neither is the failure to post. */
export function ofLeader(causes: readonly Problem[], all: readonly Problem[]): ProblemReading {
  const lasting = new Set(all.map(identityOf))
  return {
    problems: causes.filter(({ kind, cause }) => kind !== 'guest-refused' && cause !== 'notify'),
    isHidden: problem => lasting.has(identityOf(problem)),
  }
}

/** The leader posts the cluster's problems, so a client agent posts only what no server can: that it has lost them. */
export function ofClientAgent(node: string, isConnected: boolean): ProblemReading {
  const lost: Found = {
    kind: 'server-down',
    severity: 'critical',
    text: `${node} reaches no server. It serves with its last rules, and other problems may go unreported.`,
    advice: 'Start the first host or the servers, or repair the network between them and this host.',
  }
  return { problems: inOrder(isConnected ? [] : [lost]), isHidden: () => false }
}

export function hookProblem({ hook, cause }: HookFailure): Found {
  const text = `${hook === 'notify' ? 'Notifications are' : 'The heartbeat is'} not delivered: ${cause}.`
  return { kind: 'notify-failing', cause: hook, text, advice: 'Correct the URL, or let the agent reach it. The agent keeps retrying.' }
}
