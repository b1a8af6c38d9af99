/** Presents the latency benchmark's results as Markdown tables, and as an SVG with a panel for each load. */
import { colours, text } from '../path/chart.ts'
import { intervalText, pairedRatio, quantile } from '../path/statistics.ts'
import type { Load, Round } from './round.ts'

/** The rounds of each contender. The builds of isthmus come first. */
export type Results = Map<string, Round[]>

const percentiles = { p50: 'p50', p90: 'p90', p99: 'p99', p999: 'p99.9' } as const
const percentileKeys = Object.keys(percentiles) as (keyof typeof percentiles)[]
const columns = [...percentileKeys, 'cpu', 'rss'] as const

const valuesOf = (rounds: Round[], key: keyof Round) => rounds.map(round => round[key])
const medianOf = (rounds: Round[], key: keyof Round) => quantile(valuesOf(rounds, key), 0.5)

function titleOf({ rate, millicores, isPeered, isDaily, isTcp, isWarm }: Load): string {
  return `${rate.toLocaleString('en')}/s${millicores ? `, ${millicores} millicores` : ''}${isPeered ? ', from a peer' : ''}${isDaily ? ', busy cluster' : ''}${isTcp ? ', TCP connections' : ''}${isWarm ? ', warm' : ''}`
}

export function latencyTable(load: Load, results: Results): string {
  const builds = [...results].filter(([name]) => name.startsWith('isthmus'))
  const head = [titleOf(load), ...Object.values(percentiles).map(name => `${name}, ms`), 'CPU, µs', 'RSS, MiB']
  const medians = [...results].map(([name, rounds]) => [name, ...columns.map(key => medianOf(rounds, key).toFixed(2))])
  const ratios = builds.flatMap(([ourName, ours], at) =>
    [...results]
      .slice(at + 1)
      .map(([name, rounds]) => [
        `${ourName} ÷ ${name}`,
        ...columns.map(key => intervalText(pairedRatio(valuesOf(ours, key), valuesOf(rounds, key)))),
      ]),
  )
  return [head, head.map(() => '---'), ...medians, ...ratios].map(cells => `\n| ${cells.join(' | ')} |`).join('')
}

const panel = { width: 170, left: 60, top: 64, height: 200 } as const
/** The lines of the logarithmic axis. */
const gridMs = [0.1, 1, 10, 100, 1000]
const yOf = (ms: number) => Math.round(panel.top + panel.height * (1 - Math.log10(ms / gridMs[0]!) / (gridMs.length - 1)))

export function latencyChart(measured: Map<Load, Results>): string {
  const names = [...new Set([...measured.values()].flatMap(results => [...results.keys()]))]
  const [width, height] = [Math.max(3, measured.size) * panel.width + panel.left, panel.top + panel.height + 60]
  const grid = gridMs.map(
    ms => `<path d="M${panel.left} ${yOf(ms)}H${width}" stroke="#ddd"/>${text(panel.left - 6, yOf(ms) + 4, `${ms} ms`, 'end')}`,
  )
  const legend = names.map((name, i) => {
    const x = panel.left + i * 130
    return `<rect x="${x}" y="${height - 24}" width="12" height="12" fill="${colours[i]}"/>${text(x + 18, height - 14, name)}`
  })
  const panels = [...measured].flatMap(([load, results], at) => {
    const xOf = (i: number) => panel.left + at * panel.width + 25 + i * 38
    const lines = [...results].map(([name, rounds]) => {
      const points = percentileKeys.map((key, i) => `${xOf(i)},${yOf(medianOf(rounds, key))}`).join(' ')
      return `<polyline fill="none" stroke="${colours[names.indexOf(name)]}" stroke-width="2" points="${points}"/>`
    })
    const ticks = Object.values(percentiles).map((name, i) => text(xOf(i), panel.top + panel.height + 16, name, 'middle', 11))
    return [text(xOf(1.5), panel.top - 22, titleOf(load), 'middle'), ...ticks, ...lines]
  })
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" font-family="sans-serif">
<rect width="100%" height="100%" fill="#fff"/>
${[text(panel.left, 22, 'Request latency through newly started proxies (lower is better)', 'start', 14), ...grid, ...panels, ...legend].join('\n')}
</svg>
`
}
