/** Wires the notifier of a server, which gets the problems from the leader. */
import { ProblemReading, type Subject } from '../../wire/cluster/notified-problems.ts'
import { serverApi } from '../../wire/cluster/server-link.ts'
import type { ServerRelay } from './cluster/server-relay.ts'
import type { Traffic } from '../operations/diagnostics/traffic.ts'
import { Notifier, type NotifierOptions } from '../operations/notify/notifier.ts'
import { isResponsibleFor } from '../operations/notify/posting-server.ts'
import type { Servers } from '../nodes/servers/servers.ts'

const leaderMs = 10_000

export interface ServerNotifierOptions extends Pick<NotifierOptions, 'config' | 'store' | 'clock' | 'logger'> {
  servers: Servers
  others: Pick<ServerRelay, 'callLeader'> | undefined
  traffic: Pick<Traffic, 'toNotify'>
}

export function openServerNotifier({ servers, others, traffic, ...options }: ServerNotifierOptions): Notifier {
  const read = (problems: readonly Subject[]) => {
    if (servers.isLeading || !others) return traffic.toNotify(problems)
    const open = problems.map(({ kind, service, peer, source, destination }) => ({ kind, service, peer, source, destination }))
    return others.callLeader(serverApi.problems, ProblemReading, { open }, leaderMs)
  }
  return new Notifier({ ...options, isResponsible: hook => isResponsibleFor(hook, servers), read })
}
