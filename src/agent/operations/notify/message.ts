/**
 * Writes a notification: lines for people, and fields for programs. No field may be spelled like one of Slack or Mattermost, whose parsers
 * ignore case.
 */
import { randomUUID } from 'node:crypto'
import { visible } from '../../../lib/text/escaped-text.ts'
import { listed } from '../../../lib/text/listed.ts'
import { encode } from '../../../lib/shape.ts'
import { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Changes, Posted } from './problem-changes.ts'

export interface Sender {
  datacenter: string
  nodeName: string
}

export interface Notification {
  /** The first line, which quotes no problem. */
  head: string
  lines: string[]
  fields: object
  /** The fields that list the problems. */
  lists: object
}

/** With these limits, a line of ASCII fits into the shortest message of a chat. */
const maxGroups = 6
const maxQuoteLength = 400

/** Without `changes`, it is a test message. */
export function notification({ datacenter: cluster, nodeName: node }: Sender, nowMs: number, changes?: Changes): Notification {
  const { began = [], ended = [], unknown = [] } = changes ?? {}
  const from = `isthmus ${quoted(cluster === node ? cluster : `${cluster} (${node})`)}`
  const counts = `${began.length} new, ${ended.length} ended, ${unknown.length > 0 ? `${unknown.length} unknown, ` : ''}${changes?.open} open`
  const items = (entries: Posted[]) => entries.map(({ id, problem }) => Object.assign({ ID: id }, encode(Problem, problem)))
  return {
    head: `${from}: ${changes ? counts : 'this is a test. Problems will be posted here.'}`,
    lines: [
      ...linesOf(began),
      ...linesOf(ended, 'Ended'),
      ...linesOf(unknown, 'Unknown, because there has been no call or report for an hour'),
    ],
    fields: { ID: randomUUID(), Event: changes ? 'problems' : 'test', Cluster: cluster, Node: node, Time: new Date(nowMs).toISOString() },
    lists: { Began: items(began), Ended: items(ended), Unknown: items(unknown) },
  }
}

/** Returns one line for the problems that differ only in their partner and in numbers. Without `change`, they have begun. */
function linesOf(entries: readonly Posted[], change?: string): string[] {
  const causeOf = ({ kind, severity, peer, text }: Problem) =>
    `${severity} ${kind} ${text.replaceAll(/[\w-]+/g, word => (word === peer ? '' : word.replaceAll(/\d+/g, '')))}`
  const groups = [
    ...Map.groupBy(
      entries.map(each => each.problem),
      causeOf,
    ),
  ].sort(([a], [b]) => a.localeCompare(b))
  const lines = groups.slice(0, maxGroups).map(([, problems]) => {
    const { severity, text, advice, peer } = problems[0]!
    const others = [...new Set(problems.map(each => each.peer || each.service))].filter(each => each !== '' && each !== peer)
    const label = change ?? (severity === 'critical' ? 'Critical' : 'Warning')
    const same = problems.length > 1 && others.length > 0 ? ` The same for ${quoted(listed(others, 30))}` : ''
    return `${label}: ${quoted(text)}${same}${!change && advice ? `\nNext: ${quoted(advice)}` : ''}`
  })
  return groups.length > maxGroups ? [...lines, `And ${groups.length - maxGroups} more; see isthmus status.`] : lines
}

/**
 * Problems quote partners and apps. In a code span, neither chat applies markup or mentions, except those that begin with `<`, such as
 * `<!channel>`.
 */
function quoted(text: string): string {
  const plain = visible(text).replaceAll('`', "'").replaceAll('<', '‹')
  return `\`${plain.length > maxQuoteLength ? `${plain.slice(0, maxQuoteLength)}…` : plain}\``
}
