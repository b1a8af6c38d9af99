/**
 * Formats `isthmus acl report`: the requests that ACLs deny or would deny, by client, with the rules and intentions that would allow them.
 */
import { formatDuration } from '../../../../lib/duration.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import type { AclReport, DenialJson } from '../../../../wire/api/acl.ts'

const anonymous = '00000000-0000-0000-0000-000000000002'

/** Returns the report without the denials that last occurred before the time `sinceMs`. */
export function reportSince(report: AclReport, sinceMs: number): AclReport {
  const isLater = ({ Last }: { Last?: string }) => Last === undefined || Date.parse(Last) >= sinceMs
  return {
    ...report,
    Tokens: report.Tokens.flatMap(token => {
      const Denials = token.Denials.filter(isLater)
      return Denials.length === 0 ? [] : [{ ...token, Denials }]
    }),
    CallsWithoutIntention: report.CallsWithoutIntention.filter(isLater),
  }
}

/** Pass `withinMs` if the report was filtered to that recent period, so that the text says so. */
export function reportText(
  { Mode, DefaultPolicy, Tokens, CallsWithoutIntention: calls }: AclReport,
  nowMs: number,
  withinMs?: number,
  sameAgent = '',
): string {
  if (Mode === 'off') return `ACLs are off, and nothing is recorded; to begin: isthmus acl mode report${sameAgent}`
  const verb = Mode === 'enforce' ? 'were denied' : 'would be denied'
  const heading =
    Mode === 'enforce'
      ? 'Calls that no intention allows were denied; to allow them:'
      : 'Calls that only the default intention allows; to keep them:'
  const commands = calls.map(
    ({ Source, Destination }) => `  isthmus intention create ${shellWord(Source)} ${shellWord(Destination)}${sameAgent}`,
  )
  const when = withinMs === undefined ? `since the mode is ${Mode}, or it is allowed by now` : `within the last ${ageText(withinMs)}`
  const parts = [
    ...(DefaultPolicy === 'allow' ? [openText] : []),
    ...Tokens.map(token => tokenText(token, verb, nowMs)),
    ...(calls.length === 0 ? [] : [[heading, ...commands].join('\n')]),
  ]
  if (Tokens.length + calls.length === 0) parts.push(`Nothing ${Mode === 'enforce' ? 'was' : 'would have been'} denied ${when}.`)
  else if (withinMs === undefined) parts.push(sinceText)
  return parts.join('\n\n')
}

/** A proxy counts as running if it had a denial within this time. A server records a running proxy's missing permissions once a minute. */
const runningMs = 90_000

/** Returns a warning about the proxies that their agent refuses once ACLs are enforced, or '' if there are none. */
export function refusedProxiesText(report: AclReport, nowMs: number, sameAgent = ''): string {
  const denials = reportSince(report, nowMs - runningMs).Tokens.flatMap(({ Denials }) => Denials)
  const isRefusal = ({ Request, Resource, Access }: DenialJson) =>
    Request.includes(snapshotPath) && (Resource === 'token' || Access === 'write')
  const proxies = [...new Set(denials.filter(isRefusal).map(({ From }) => From))]
  if (proxies.length === 0) return ''
  return `Warning: these ran without a sufficient token within the last ${ageText(runningMs)}: ${proxies.join(', ')}. A proxy that is refused fails when its certificate expires, and an Envoy or a mesh gateway also ignores changes of access until then. Give them tokens, or go back: isthmus acl mode report${sameAgent}\n`
}

const snapshotPath = '/v1/internal/isthmus/snapshot'

const openText = `The default policy is allow: only requests that a rule denies, and those that manage tokens, are reported.
To learn what a closed cluster denies, set acl.default_policy = "deny", restart the agent, and look again.`

const sinceText =
  'What a client did before it had its token stays in this list; to see only the last minutes: isthmus acl report --since 10m'

function tokenText({ AccessorID, Description, Denials, Rules }: AclReport['Tokens'][number], verb: string, nowMs: number): string {
  const rows = Denials.map(each => [
    `${each.Count}x`,
    each.Resource === 'token' ? 'the token is not known' : `${each.Resource}:${each.Access}${nameOf(each)}`,
    `${each.Request} from ${each.From}, last ${ageText(nowMs - Date.parse(each.Last))} ago`,
  ])
  const widths = [0, 1].map(at => Math.max(...rows.map(row => row[at]!.length)))
  const lines = rows.map(([count, what, where]) => `  ${count!.padStart(widths[0]!)}  ${what!.padEnd(widths[1]!)}  ${where}`)
  const certificates = new Map(Denials.flatMap(({ From, CertificateUntil: until }) => (until === undefined ? [] : [[From, until]])))
  const ends = [...certificates].map(
    ([proxy, until]) => `  The certificate of ${proxy} lasts until ${until}; then its calls fail unless its token may write its service.`,
  )
  const rules = Rules === '' ? [] : [`  ${adviceFor(AccessorID, Denials)}:`, ...Rules.split('\n').map(line => `    ${line}`)]
  const ofProxy = Denials.some(({ Request }) => Request.includes('/v1/internal/isthmus/')) ? [`  ${proxyAdvice}`] : []
  return [`${holderOf(AccessorID, Description, Denials)} ${verb}:`, ...lines, ...ends, ...rules, ...ofProxy].join('\n')
}

const proxyAdvice =
  'A proxy needs more than it has asked for so far: give a sidecar a token with --service-identity SERVICE, and a gateway the policy in docs/acl.md#tokens.'

/** Formats a duration such as `40s`, `10m` or `3h5m`. */
function ageText(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000))
  return formatDuration(1000 * (seconds < 60 ? seconds : seconds - (seconds % 60))).replace(/(?<=m)0s$/, '')
}

/** No rule is proposed for the anonymous token, because every client without a token would get it. */
function adviceFor(accessorId: string, [first]: DenialJson[]): string {
  if (accessorId === '') return 'Give this client a token that exists, with these rules'
  if (accessorId !== anonymous) return 'Rules that allow it'
  return /^dns\b/.test(first?.From ?? '')
    ? 'Give the agent a default token (isthmus acl set-agent-token default) with these rules'
    : 'Give this client a token of its own, with these rules'
}

function nameOf({ Name, IsPrefix }: DenialJson): string {
  if (IsPrefix) return Name === '' ? ' on all names' : ` on ${JSON.stringify(Name)} and names that begin with it`
  return Name === '' ? '' : ` on ${JSON.stringify(Name)}`
}

function holderOf(accessorId: string, description: string, [first]: DenialJson[]): string {
  if (accessorId === '') return `Requests with an unknown token from ${first?.From}`
  if (accessorId === anonymous) return `Requests without a token from ${first?.From}`
  return `Requests with token ${accessorId}${description === '' ? '' : ` (${description})`}`
}
