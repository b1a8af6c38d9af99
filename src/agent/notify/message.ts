/**
 * Formats the JSON of a notification. Slack and Mattermost show `text`. The other fields are for programs, and none may be spelled like a
 * field of those two, whose parsers ignore case.
 */
import { randomUUID } from 'node:crypto'
import { groupBy } from '../../lib/collections/group-by.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import { listed } from '../../lib/text/listed.ts'
import { encode } from '../../lib/shape.ts'
import { Problem } from '../../mesh/records/traffic-summary.ts'
import type { Changes, Posted } from './problem-changes.ts'

export interface Sender {
  datacenter: string
  nodeName: string
}

/** With these limits, `text` stays below the 16,383 characters of a Mattermost post. */
const maxGroups = 6
const maxQuoteLength = 400

/** Without `changes`, it is a test message. */
export function notification({ datacenter: cluster, nodeName: node }: Sender, nowMs: number, changes?: Changes): object {
  const { began = [], ended = [] } = changes ?? {}
  const from = `isthmus ${quoted(cluster === node ? cluster : `${cluster} (${node})`)}`
  const lines = changes
    ? [`${from}: ${began.length} new, ${ended.length} ended, ${changes.open} open`, ...linesOf(began, true), ...linesOf(ended, false)]
    : [`${from}: this is a test. Problems will be posted here.`]
  const items = (entries: Posted[]) => entries.map(({ id, problem }) => Object.assign({ ID: id }, encode(Problem, problem)))
  return {
    text: lines.join('\n'),
    unfurl_links: false,
    ID: randomUUID(),
    Event: changes ? 'problems' : 'test',
    Cluster: cluster,
    Node: node,
    Time: new Date(nowMs).toISOString(),
    Began: items(began),
    Ended: items(ended),
  }
}

/** Returns one line for the problems that differ only in their partner and in numbers. */
function linesOf(entries: readonly Posted[], hasBegun: boolean): string[] {
  const causeOf = ({ kind, severity, peer, text }: Problem) =>
    `${severity} ${kind} ${text.replaceAll(/[\w-]+/g, word => (word === peer ? '' : word.replaceAll(/\d+/g, '')))}`
  const groups = [
    ...groupBy(
      entries.map(each => each.problem),
      causeOf,
    ),
  ].sort(([a], [b]) => a.localeCompare(b))
  const lines = groups.slice(0, maxGroups).map(([, problems]) => {
    const { severity, text, advice, peer } = problems[0]!
    const others = [...new Set(problems.map(each => each.peer || each.service))].filter(each => each !== '' && each !== peer)
    const label = !hasBegun ? 'Ended' : severity === 'critical' ? 'Critical' : 'Warning'
    const same = problems.length > 1 && others.length > 0 ? ` The same for ${quoted(listed(others, 30))}` : ''
    return `${label}: ${quoted(text)}${same}${hasBegun && advice ? `\nNext: ${quoted(advice)}` : ''}`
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
