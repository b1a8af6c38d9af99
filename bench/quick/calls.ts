/** The table of a peered call beside the other contenders, and the sentences that explain it. */
import type { Measured, Report, ScenarioReport } from '../path/report.ts'
import { aligned, heading, missingLine, short } from '../path/table.ts'

/** `load` is the load average before the run. */
export function callsText(report: Report, load: number): string {
  const [full, steady] = report.scenarios as [ScenarioReport, ScenarioReport]
  const isBusy = load > report.machine.cores / 2
  return [
    'A call with a response of 64 bytes; medians of the rounds',
    aligned([
      ['', '', 'at full load:', '', '', 'at 500/s:', '', ''],
      ['', 'proxies', 'requests/s', 'p99 ms', 'CPU µs', 'p50 ms', 'p99 ms', 'CPU µs'],
      ...full.measured.map(each => row(each, find(steady, each.name))),
    ]),
    '',
    ...summary(full, steady),
    'Three proxies are sidecar, mesh gateway and sidecar. Pairs have mTLS too, but no gateway.',
    'CPU is that of all proxies for one request. Full load is 64 connections, and the load generator also limits it.',
    '',
    heading(report),
    ...report.absent.map(missingLine),
    ...(isBusy ? [`The load average was ${load.toFixed(1)} at the start. Repeat this on an idle machine for reliable figures.`] : []),
  ].join('\n')
}

const find = ({ measured }: ScenarioReport, name: string) => measured.find(each => each.name === name)
/** The direct call has no proxy, and a system without /proc reports no CPU time. */
const cell = (figure: { median: number } | undefined) => (figure?.median ? short(figure.median) : '-')

function row(full: Measured, steady: Measured | undefined): string[] {
  const figures = [full.requestsPerSecond, full.p99Ms, full.cpuMicros, steady?.p50Ms, steady?.p99Ms, steady?.cpuMicros]
  return [full.name, String(Object.keys(full.cpu).length), ...figures.map(cell)]
}

function summary(full: ScenarioReport, steady: ScenarioReport): string[] {
  const [ours, added] = [find(full, 'isthmus'), find(steady, 'isthmus')?.addedMs]
  if (!ours || !added) return []
  const ratios = full.ratios.filter(({ median }) => median > 0).map(({ over, median }) => `${median.toFixed(2)} times that of ${over}`)
  return [
    `isthmus carried ${cell(ours.requestsPerSecond)} requests/s between two clusters. At 500/s, it added ${short(added.p50.median)} ms to the median call.`,
    ...(ratios.length > 0 ? [`At full load, its CPU time per request was ${ratios.join(', ')}.`] : []),
  ]
}
