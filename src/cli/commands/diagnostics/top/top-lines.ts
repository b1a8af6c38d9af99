/** Formats the lines of `isthmus top`. All text from the agent must pass through `visible`, which escapes control characters. */
import { compareText } from '../../../../lib/collections/order.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { shown } from '../../../../mesh/names/service-name.ts'
import {
  shortTime,
  type Rates,
  type ServiceTraffic,
  type TrafficSummary,
  type UsageRates,
} from '../../../../mesh/diagnostics/traffic-summary.ts'

export interface Line {
  text: string
  style?: 'heading' | 'critical' | 'warning' | undefined
}

export const sortOrders = ['problems', 'name', 'rate', 'errors', 'latency'] as const
export type SortOrder = (typeof sortOrders)[number]

export interface Layout {
  sort: SortOrder
  /** Columns of the terminal; Infinity for a pipe. */
  width: number
  /** The maximum number of problems to print. The rest are only counted. */
  maxProblems: number
}

const measures = {
  rate: (each: Rates) => each.requests || each.connections,
  errors: (each: Rates) => each.errors + each.failedConnections,
  latency: (each: Rates) => each.p99Ms ?? 0,
}
const leastNameWidth = 14

export function topLines(summary: TrafficSummary, layout: Layout): Line[] {
  const { datacenter, partition, time, windowSeconds, complete } = summary
  const title = `${datacenter}${partition ? `, partition ${partition},` : ''} at ${time.slice(11, 19)} UTC, last ${windowSeconds}s${complete ? '' : ' (waiting for the proxies)'}`
  const parts = [problemLines, peerLines, serviceLines, callerLines, proxyLines].map(part => part(summary, layout))
  return [{ text: visible(title) }, ...parts.flatMap(lines => (lines.length === 0 ? [] : [{ text: '' }, ...lines]))]
}

const maxGuestRefusals = 3

function problemLines({ problems, omitted, complete }: TrafficSummary, { width, maxProblems }: Layout): Line[] {
  if (problems.length === 0) return [{ text: complete ? 'No problems.' : 'No problems so far.' }]
  // Limit the lines about refused guests (partners that call with client certificates), because anyone can cause such a refusal and fill
  // the screen.
  const surplus = new Set(problems.filter(each => each.kind === 'guest-refused').slice(maxGuestRefusals))
  const listed = problems.filter(each => !surplus.has(each)).slice(0, maxProblems)
  const lines = listed.flatMap(({ severity, text, advice }) =>
    wrapped(`${text} ${advice}`, width - 10).map((part, i) => ({
      text: (i === 0 ? severity.toUpperCase() : '').padEnd(10) + part,
      style: severity,
    })),
  )
  if (surplus.size > 0) lines.push({ text: `and ${surplus.size} more causes of refused guests: see isthmus check`, style: 'warning' })
  const hidden = problems.length - surplus.size - listed.length
  const more = hidden + omitted.problems
  return more === 0 ? lines : [...lines, { text: `and ${more} more: ${hidden > 0 ? 'press p' : 'raise --limit'}` }]
}

function peerLines({ peers }: TrafficSummary, { width }: Layout): Line[] {
  const rows = peers.map(each => [
    each.peer,
    each.isGuest ? 'GUEST' : each.state,
    each.silentSeconds === null ? '-' : `${seconds(each.silentSeconds)} ago`,
    latency(each.rttMs ?? null),
    each.freshness?.state ?? '-',
    each.gateways === 0 ? '-' : `${each.gatewaysUp}/${each.gateways}`,
    rate(each.requests),
    errorFraction(each),
    latency(each.p99Ms),
  ])
  return columns(['PEER', 'STATE', 'HEARD', 'RTT', 'DATA', 'GATEWAYS', 'REQ/S', 'ERR', 'P99'], rows, width)
}

function serviceLines({ services, omitted, complete }: TrafficSummary, { sort, width }: Layout): Line[] {
  if (services.length === 0) return [{ text: 'No service with a proxy matches, or the token may read none (service:read and node:read).' }]
  const cells = (each: Rates, denied: string) => [
    rate(each.requests),
    errorFraction(each),
    denied,
    rate(each.connections),
    ...[each.p50Ms, each.p90Ms, each.p99Ms].map(latency),
  ]
  const rows = sorted(services, sort).flatMap(each => [
    [
      each.service,
      each.proxies === 0 ? '-' : `${each.proxiesUp}/${each.proxies}`,
      ...cells(each, rate(each.denied)).map(cell => (each.proxiesReporting === 0 ? '-' : cell)),
      certificate(each.certificateSeconds),
    ],
    ...(each.partnerSubsets ?? []).map(by => [`    ${by.subset} for partners`, '', ...cells(by, '')]),
    ...sorted(each.upstreams, sort === 'problems' ? 'name' : sort).flatMap(to => [
      [` -> ${shown(to)}`, '', ...cells(to, '')],
      ...(to.servedBy ?? []).map(by => [`    at ${shown(by)}`, '', ...cells(by, '')]),
      ...(to.subsets ?? []).map(by => [`    ${by.subset} of ${shown(by)}`, '', ...cells(by, '')]),
    ]),
  ])
  const lines = columns(['SERVICE', 'UP', 'REQ/S', 'ERR', 'DENY/S', 'CONN/S', 'P50', 'P90', 'P99', 'CERT'], rows, width)
  if (omitted.services > 0) lines.push({ text: `and ${omitted.services} more: name services, or raise --limit` })
  const silent = services.reduce((sum, each) => sum + Math.max(0, each.proxiesUp - each.proxiesReporting), 0)
  if (complete && silent > 0) lines.push({ text: `Proxies without a report: ${silent} (starting or detached).` })
  return lines
}

/** Lists the inbound total of each peer, then each caller of each service, with the callers from peers first. */
function callerLines({ peers, services }: TrafficSummary, { sort, width }: Layout): Line[] {
  const row = (name: string, each: UsageRates) => [
    name,
    rate(each.requests),
    errorFraction(each.requests > 0 ? each : { errors: each.failedConnections, requests: each.connections }),
    rate(each.clientErrors),
    rate(each.connections),
    bytes(each.receivedBytes),
    bytes(each.sentBytes),
    latency(each.p99Ms),
  ]
  const calls = services.flatMap(({ service: to, callers = [] }) => callers.map(each => ({ ...each, service: each.service || '*', to })))
  const rows = [
    ...peers.flatMap(({ peer, inbound }) => (inbound ? [row(`all of ${peer}`, inbound)] : [])),
    ...sorted(calls, sort)
      .toSorted((a, b) => Number(b.peer !== '') - Number(a.peer !== ''))
      .map(each => row(`${shown(each)} to ${each.to}`, each)),
  ]
  return columns(['CALLER', 'REQ/S', 'ERR', '4XX/S', 'CONN/S', 'IN/S', 'OUT/S', 'P99'], rows, width)
}

function proxyLines({ proxies }: TrafficSummary, { width }: Layout): Line[] {
  const rows = proxies.map(each => [
    `${each.node}/${each.proxyId}`,
    each.isRefused ? 'refused' : each.state,
    String(each.workers),
    certificate(each.certificateSeconds),
  ])
  return columns(['PROXY', 'STATE', 'WORKERS', 'CERT'], rows, width)
}

/** A service is ranked by the highest value among its own row and the rows of its upstreams. */
function sorted<Row extends Rates & { service: string } & Partial<Pick<ServiceTraffic, 'upstreams'>>>(rows: Row[], sort: SortOrder): Row[] {
  if (sort === 'problems') return rows
  const rank = (row: Row) => (sort === 'name' ? 0 : Math.max(...[row, ...(row.upstreams ?? [])].map(measures[sort])))
  return rows.toSorted((a, b) => rank(b) - rank(a) || compareText(a.service, b.service))
}

/** The first column is aligned left and shortened to fit; the others are aligned right, and left out from the end in a narrow terminal. */
function columns(head: string[], body: string[][], width: number): Line[] {
  if (body.length === 0) return []
  const rows = [head, ...body].map(row => row.map(visible))
  const [longest = 0, ...widths] = head.map((_, i) => rows.reduce((most, row) => Math.max(most, widthOf(row[i] ?? '')), 0))
  const room = () => widths.reduce((left, each) => left - each - 2, width)
  while (widths.length > 0 && room() < Math.min(longest, leastNameWidth)) widths.pop()
  const nameWidth = Math.min(longest, room())
  return rows.map(([name = '', ...cells], at) => {
    const short = shortened(name, nameWidth)
    const rest = widths.map((each, i) => (cells[i] ?? '').padStart(each + 2)).join('')
    return { text: (short + ' '.repeat(nameWidth - widthOf(short)) + rest).trimEnd(), style: at === 0 ? 'heading' : undefined }
  })
}

/** Wraps the text at spaces. */
export function wrapped(text: string, width: number): string[] {
  const lines: string[] = []
  for (const word of visible(text).split(' ')) {
    if (lines.length > 0 && widthOf(`${lines.at(-1)} ${word}`) <= width) lines[lines.length - 1] += ` ${word}`
    else lines.push(word)
  }
  return lines
}

export function shortened(text: string, width: number): string {
  if (widthOf(text) <= width) return text
  let kept = ''
  for (const character of text) {
    if (widthOf(kept + character) >= width) break
    kept += character
  }
  return `${kept}…`
}

/** Returns the width in terminal cells: none for combining marks, and two for East Asian scripts and emoji. */
function widthOf(text: string): number {
  if (/^[ -~]*$/.test(text)) return text.length
  const wide = /[\p{scx=Han}\p{scx=Hiragana}\p{scx=Katakana}\p{sc=Hangul}\p{Emoji_Presentation}\uff01-\uff60]/gu
  return text
    .replaceAll(/\p{Mn}/gu, '')
    .replaceAll(wide, '..')
    .replaceAll(/./gu, '.').length
}

function rate(value: number): string {
  if (value >= 10_000) return `${Math.round(value / 1000)}k`
  return value === 0 || value >= 100 ? value.toFixed(0) : value.toFixed(1)
}

function bytes(count: number): string {
  const power = [999.5, 999.5e3, 999.5e6].filter(bound => count >= bound).length
  return `${Number((count / 1000 ** power).toPrecision(3))}${['B', 'kB', 'MB', 'GB'][power]}`
}

function errorFraction({ errors, requests }: Pick<Rates, 'errors' | 'requests'>): string {
  if (requests === 0) return '-'
  const percent = (100 * errors) / requests
  return percent > 0 && percent < 1 ? '<1%' : `${Math.round(percent)}%`
}

const latency = (ms: number | null) => (ms === null ? '-' : shortTime(ms))
const seconds = (count: number) => (count < 10 ? `${count}s` : shortTime(count * 1000))
const certificate = (left: number | null) => (left === null ? '-' : left < 0 ? 'expired' : seconds(left))
