/** The rows of the table for a scenario of `bench:path`. */
import type { ScenarioReport } from '../path/report.ts'
import type { Round } from '../path/rounds.ts'
import type { Hop } from '../path/scenarios.ts'
import type { Row } from './table.ts'

/** The table's names for the contenders of isthmus in each hop. */
const labels: Record<Hop, Record<string, string>> = {
  http: { isthmus: 'two sidecars' },
  grpc: { isthmus: 'two sidecars' },
  tcp: { isthmus: 'two sidecars, tcp' },
  peer: { isthmus: 'two sidecars and a mesh gateway' },
  'peer-tcp': { isthmus: 'two sidecars and a mesh gateway, tcp' },
  postgres: { isthmus: 'two sidecars, tcp' },
  guest: { isthmus: 'mesh gateway and sidecar, for a guest' },
  gateway: { isthmus: 'mesh gateway, for sidecars of isthmus', 'isthmus for nginx': 'mesh gateway, for nginx' },
  edge: { isthmus: 'API gateway' },
  nat: { reverse: 'two gateways behind NAT' },
  app: { 'in-process': 'the mesh in both apps', sidecars: 'two sidecars' },
}
const withLatency = 'open-1000'

export function pathRows({ name, what, hop, measured }: ScenarioReport): Row[] {
  const valuesOf = (contender: string, value: (round: Round, i: number) => number) =>
    measured.find(each => each.name === contender)?.rounds.map(value)
  const row = (title: string, unit: string, ours: string, value: (round: Round, i: number) => number): Row[] => {
    const [isthmus, nginx, haproxy, envoy] = [ours, 'nginx', 'haproxy', 'envoy'].map(each => valuesOf(each, value))
    return isthmus
      ? [{ what: title, unit, rounds: { isthmus, ...(nginx && { nginx }), ...(haproxy && { haproxy }), ...(envoy && { envoy }) } }]
      : []
  }
  const directMs = valuesOf('direct', round => round.meanMs)
  const dialled = valuesOf('dialled', round => round.cpuMicros)
  const work = what.replace(/;.*/, '')
  return Object.entries(labels[hop]).flatMap(([ours, label]) => [
    ...row(`${label}: ${work}`, 'µs', ours, round => round.cpuMicros),
    ...(dialled ? row('the same, of two that dial each other', '', ours, (round, i) => round.cpuMicros / dialled[i]!) : []),
    ...(name === withLatency && directMs ? row('the same, added mean latency', 'ms', ours, (round, i) => round.meanMs - directMs[i]!) : []),
  ])
}
