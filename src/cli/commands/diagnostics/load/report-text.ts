/** The texts of `isthmus load`. A reason comes from the called app or its peer, so it is shortened and escaped. */
import { visible } from '../../../../lib/text/escaped-text.ts'
import { shown } from '../../../../mesh/names/service-name.ts'
import type { Bucket, Latency, LoadReport, Recorder } from './recorder.ts'
import { isSuccess, type Outcome } from './sender.ts'

const maxReasonLength = 400
const barWidth = 40

export function progressLine({ requests, errors }: Recorder, elapsedMs: number): string {
  const seconds = elapsedMs / 1000
  return `${seconds.toFixed(0)} s: ${requests} requests (${(requests / seconds).toFixed(0)}/s), ${errors} failed`
}

/** `requestBytes` is the size of each request's body. */
export function reportText(report: LoadReport, requestBytes: number): string {
  const { requests, answered, errors, seconds, queued, lateMs, histogram } = report
  const isOpen = report.mode === 'open'
  const streams = report.streams === undefined ? '' : ` of HTTP/2 with ${counted(report.streams, 'stream')} each`
  const connections = counted(report.connections, 'connection') + streams
  const succeeded = errors === 0 ? '' : `, succeeded ${requests - errors} (${((requests - errors) / seconds).toFixed(1)}/s)`
  // A server that refuses a request may not have read its body, so the rate would be too high.
  const sent = requestBytes === 0 || errors > 0 ? '' : `, sent ${bytesText(requestBytes * report.requestsPerSecond)}/s`
  const lines = [
    `${isOpen ? `open loop, ${report.rate}/s over up to` : 'closed loop,'} ${connections}, ${seconds.toFixed(1)} s`,
    `requests   ${requests}, answered ${answered} (${report.requestsPerSecond.toFixed(1)}/s)${succeeded}`,
    `bodies     received ${bytesText(report.bytesPerSecond)}/s${sent}`,
    `statuses   ${countsText(report.statuses) || 'none'}`,
    Object.keys(report.failures).length > 0 && `failures   ${countsText(report.failures)}`,
    ...servedByLines(report),
    histogram.length > 0 && `latency    ${latencyText(report.latencyMs)}${isOpen ? ' (from when each was due)' : ''}`,
    ...histogramLines(histogram),
    queued && `queued     ${queued} waited for a free connection, which counts as latency; to avoid that, raise --connections`,
    lateMs && `generator  late by ${latencyText(lateMs)}`,
  ]
  return lines.filter(Boolean).join('\n')
}

export function failureText({ errors, requests, statuses, failures, firstFailure }: LoadReport): string {
  const failed = Object.fromEntries(Object.entries(statuses).filter(([status]) => !isSuccess(Number(status) || (status as Outcome))))
  const summary = `${errors} of ${requests} requests failed (${countsText({ ...failed, ...failures })}).`
  if (firstFailure === undefined) return summary
  const reason = firstFailure.reason.replaceAll(/\s+/g, ' ').trim().slice(0, maxReasonLength)
  const lacksFiles = firstFailure.outcome === 'connect' && reason.includes('EMFILE')
  const advice = lacksFiles ? '\nThis process has run out of file descriptors. Lower --connections, or raise "ulimit -n".' : ''
  return `${summary} The first reason, for ${firstFailure.outcome}: ${visible(reason)}${advice}`
}

const counted = (count: number, noun: string) => `${count} ${noun}${count === 1 ? '' : 's'}`

function servedByLines({ servedBy = [], answered: total }: LoadReport): string[] {
  return servedBy.map(({ subset, answered, errors, ...target }, i) => {
    const name = `${subset ? `${subset} of ` : ''}${shown(target)}${target.peer ? '' : ' in this cluster'}`
    const counts = `${answered} (${((answered / total) * 100).toFixed(1)}%)${errors > 0 ? `, ${errors} failed` : ''}`
    return `${i === 0 ? 'served by ' : ' '.repeat(10)} ${visible(name.slice(0, maxReasonLength))}: ${counts}`
  })
}

function histogramLines(buckets: readonly Bucket[]): string[] {
  const most = Math.max(...buckets.map(({ count }) => count))
  return buckets.map(({ upToMs, count }) => {
    const bound = upToMs < 1000 ? `${upToMs} ms` : `${upToMs / 1000} s`
    const bar = '#'.repeat(Math.ceil((count / most) * barWidth))
    return `  <= ${bound.padEnd(6)}${String(count).padStart(String(most).length + 1)} ${bar}`.trimEnd()
  })
}

function bytesText(bytes: number): string {
  if (bytes < 1000) return `${bytes.toFixed(0)} B`
  return bytes < 1e6 ? `${(bytes / 1000).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`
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
