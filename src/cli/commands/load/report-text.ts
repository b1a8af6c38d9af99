/** The texts of `isthmus load`. A reason comes from the called app or its peer, so it is shortened and escaped. */
import { visible } from '../../../lib/text/escaped-text.ts'
import type { Latency, LoadReport, Recorder } from './recorder.ts'

const maxReasonLength = 400

export function progressLine({ requests, errors }: Recorder, elapsedMs: number): string {
  const seconds = elapsedMs / 1000
  return `${seconds.toFixed(0)} s: ${requests} requests (${(requests / seconds).toFixed(0)}/s), ${errors} failed`
}

export function reportText(report: LoadReport): string {
  const isOpen = report.mode === 'open'
  const how = isOpen
    ? `open loop, ${report.rate}/s over ${report.connections} connections`
    : `closed loop, ${report.connections} connections`
  return [
    `${how}, ${report.seconds.toFixed(1)} s`,
    `requests   ${report.requests}, answered ${report.answered} (${report.requestsPerSecond.toFixed(1)}/s)`,
    `statuses   ${countsText(report.statuses) || 'none'}`,
    ...(Object.keys(report.failures).length > 0 ? [`failures   ${countsText(report.failures)}`] : []),
    ...(report.answered > 0 ? [`latency    ${latencyText(report.latencyMs)}${isOpen ? ' (from when each was due)' : ''}`] : []),
    ...(report.lateMs ? [`generator  late by ${latencyText(report.lateMs)}`] : []),
  ].join('\n')
}

export function failureText({ errors, requests, statuses, failures, firstFailure }: LoadReport): string {
  const failed = Object.fromEntries(Object.entries(statuses).filter(([status]) => Number(status) >= 400))
  const summary = `${errors} of ${requests} requests failed (${countsText({ ...failed, ...failures })}).`
  if (firstFailure === undefined) return summary
  const reason = firstFailure.reason.replaceAll(/\s+/g, ' ').trim().slice(0, maxReasonLength)
  return `${summary} The first reason, for ${firstFailure.outcome}: ${visible(reason)}`
}

function countsText(counts: Record<string, number>): string {
  return Object.entries(counts)
    .map(([what, count]) => `${what}: ${count}`)
    .join(', ')
}

function latencyText({ mean, p50, p90, p99, p999, max }: Latency): string {
  const ms = (value: number) => `${value.toFixed(value < 10 ? 2 : 1)} ms`
  return `mean ${ms(mean)}, p50 ${ms(p50)}, p90 ${ms(p90)}, p99 ${ms(p99)}, p99.9 ${ms(p999)}, max ${ms(max)}`
}
