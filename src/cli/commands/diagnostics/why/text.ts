/** Formats the report of `why` and its live test: a line for each step with its sources in brackets, and the next action last. */
import { withCommands } from '../../../../lib/text/advice.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import type { Problem } from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { WhyEndpoint, WhyReport, WhyRule, WhyStep } from '../../../../mesh/explain/why-report.ts'
import { withFlags, type Adviser } from '../../../with-flags.ts'
import type { ProbeReport } from './probe.ts'

const marks = { ok: 'ok', warning: '! ', failed: 'NO', unknown: '? ' } as const
const maxListed = 20

export function reportText(report: WhyReport, adviser: Adviser): string {
  const { source, destination, origin, request, verdict, text, next } = report
  const lines = [
    origin ? `${request.method} ${origin}${request.path} at ${source}` : `${source} -> ${destination} ${request.method} ${request.path}`,
    '',
    ...report.steps.flatMap(stepLines),
    '',
    `${verdict}: ${text}`,
  ]
  if (next) lines.push(`next: ${withFlags(withCommands(next, report.commands), adviser)}`)
  return lines.join('\n')
}

function stepLines(step: WhyStep): string[] {
  const from = (step.from ?? []).map(({ entry, index }) => `${entry} @${index}`).join(', ')
  const target = step.target === undefined ? '' : `${step.target}: `
  const head = `  ${marks[step.state]} ${step.step.padEnd(10)} ${target}${step.text}${from === '' ? '' : ` [${from}]`}`
  const certificates = (step.certificates ?? []).map(
    ({ subject, notAfter, expired }) => `${subject}, until ${notAfter}${expired ? ', EXPIRED' : ''}`,
  )
  const details = [
    ...(step.details ?? []),
    ...limited((step.endpoints ?? []).map(endpointLine)),
    ...certificates,
    ...limited((step.intentions ?? []).flatMap(ruleLines)),
  ]
  return [head, ...details.map(line => `       ${line}`)]
}

function limited(lines: string[]): string[] {
  return lines.length <= maxListed
    ? lines
    : [...lines.slice(0, maxListed), `and ${lines.length - maxListed} more; use --format json to see all`]
}

function endpointLine({ address, port, id, healthy, health, key }: WhyEndpoint): string {
  return `${address}:${port} ${healthy ? 'healthy' : 'DOWN'} (${id.split('@')[0]}${health === '' ? '' : `: ${health}`})${key ? ` key ${key}` : ''}`
}

function ruleLines({ rule, entry, index, precedence, decides, why, permissions = [] }: WhyRule): string[] {
  const head = `${decides ? '*' : '-'} ${rule} (precedence ${precedence})${why === '' ? '' : ` ${why}`} [${entry} @${index}]`
  const lines = permissions.map(each => {
    const said = each.why === '' ? (each.matches ? 'matches' : '') : each.why
    return `    ${each.decides ? '*' : '-'} permission ${each.permission} (${each.action}) ${said}`
  })
  return [head, ...lines]
}

export function probeText(
  { sent, outcome, verdict, agrees, differs, endpoints, note, next }: ProbeReport,
  recent: readonly Problem[] = [],
): string {
  const lines = [`live: ${sent}`, `  ${outcome}`, ...endpoints.map(({ at, text }) => `  ${at} ${text}`)]
  lines.push(differs === '' ? (agrees ? '  same result as above' : '  nothing to compare it with') : `  DIFFERS: ${differs}`)
  if (note) lines.push(`  ${note}`)
  // Show the problems that proxies reported recently only if the live test has found no cause itself.
  const others = next ? [] : recent
  lines.push(...recentLines(others).map(line => `  ${line}`))
  // A predicted failure has its own advice above, and the recent problems are only its consequences.
  const advice = next ?? (agrees && verdict === 'unreachable' ? undefined : others[0]?.advice)
  if (advice) lines.push(`next: ${visible(advice)}`)
  return lines.join('\n')
}

export function recentLines(problems: readonly Problem[]): string[] {
  return problems.map(({ text }) => `recently: ${visible(text)}`)
}
