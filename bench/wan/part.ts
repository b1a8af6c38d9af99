/** What the parts of the benchmark share: their settings, the contenders and the format of the report. */
import { quantile } from '../path/statistics.ts'
import type { Protocol, Result } from './client.ts'
import type { Shape } from './network.ts'
import { envoyPath, isthmusPath, plainPath, type Path, type PathOptions } from './paths.ts'

export interface Settings extends Omit<PathOptions, 'shape'> {
  protocols: Protocol[]
  envoy: string | undefined
  /** Replace the part's own. */
  shapes: Shape[] | undefined
  /** Replaces the measuring time of `throughput`, `beside` and `stalled`. */
  seconds: number | undefined
  idleSeconds: number
}

/** Each part starts its own paths: a connection's congestion window remembers what it has been through. */
export interface Part {
  start(settings: Settings): Promise<Path[]>
  /** Returns Markdown. */
  measure(paths: Path[], settings: Settings): Promise<string>
}

export const usualShape: Shape = { rtt: 80, rate: 100, loss: 0 }
export const describe = ({ rtt, rate, loss }: Shape) => `${rtt} ms, ${rate || 'unlimited'} Mbit/s${loss ? `, ${loss} % loss` : ''}`

export function isthmusPaths(settings: Settings, shape: Shape): Promise<Path>[] {
  return settings.protocols.map(protocol => isthmusPath(protocol, { ...settings, shape }))
}

/** All contenders for each shape, plain TCP first. Envoy treats grpc as http2. */
export function contenders(settings: Settings, shapes: Shape[]): Promise<Path[]> {
  const { envoy, protocols } = settings
  const ofEnvoy = [...new Set(protocols.map(protocol => (protocol === 'grpc' ? 'http2' : protocol)))]
  return Promise.all(
    shapes.flatMap(shape => [
      plainPath({ ...settings, shape }),
      ...(envoy ? ofEnvoy.map(protocol => envoyPath(envoy, protocol, { ...settings, shape })) : []),
      ...isthmusPaths(settings, shape),
    ]),
  )
}

export const failures = (results: Result[]) => `${results.filter(({ error }) => error).length} of ${results.length}`

export function quantileMs(results: Result[], q: number): number {
  const times = results.map(({ ms }) => ms)
  return Math.round(quantile(times, q))
}

/** The cells of one path, by the name of their row. */
export type Column = Record<string, string | number>

/** A Markdown table with a column for each contender. */
export function table(title: string, paths: { name: string }[], columns: Column[]): string {
  const byName = new Map<string, Column>()
  for (const [i, { name }] of paths.entries()) byName.set(name, { ...byName.get(name), ...columns[i] })
  const merged = [...byName.values()]
  const rows = Object.keys(merged[0]!).map(row => [row, ...merged.map(column => column[row])])
  const head = ['', ...byName.keys()]
  return [`${title}\n`, ...[head, head.map(() => '---'), ...rows].map(cells => `| ${cells.join(' | ')} |`)].join('\n')
}
