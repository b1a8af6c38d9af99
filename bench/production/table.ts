/** The one table of `npm run bench -- production`, as Markdown: medians, and ratios within a round, each with its 95 % interval. */
import { bootstrap, pairedRatio, type Interval } from '../path/statistics.ts'

const peers = { nginx: 'nginx', haproxy: 'HAProxy', envoy: 'Envoy', consul: 'Consul' } as const

export interface Row {
  what: string
  /** Empty for a ratio. */
  unit: string
  /** A value for each round, by product. Less is better. */
  rounds: { isthmus: number[] } & Partial<Record<keyof typeof peers, number[]>>
}

export const tableHead = `| | isthmus | ${Object.values(peers)
  .map(name => `of ${name}`)
  .join(' | ')} |\n|---|---|---|---|---|---|`

export function rowLine({ what, unit, rounds }: Row): string {
  const ratios = (Object.keys(peers) as (keyof typeof peers)[]).map(name =>
    rounds[name] ? shown(pairedRatio(rounds.isthmus, rounds[name]), '') : '',
  )
  return `| ${[what, shown(bootstrap(rounds.isthmus), unit), ...ratios].join(' | ')} |`
}

function shown({ median, low, high }: Interval, unit: string): string {
  const digits = median >= 100 ? 0 : median >= 10 ? 1 : 2
  return `${median.toFixed(digits)}${unit && ` ${unit}`} (${low.toFixed(digits)}-${high.toFixed(digits)})`
}
