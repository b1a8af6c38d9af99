/** The scenarios. `hop` says between which processes a scenario runs, and thus which contenders take part. */
import { mebibyte } from './backend.ts'
import { loadGrpc, loadHttp, loadHttps, type Loaded } from './load.ts'
import { loadFromApp } from './pairs/apps.ts'
import { loadPostgres } from './postgres.ts'

export const hops = ['http', 'grpc', 'tcp', 'peer', 'peer-tcp', 'postgres', 'gateway', 'edge', 'guest', 'nat', 'app'] as const
export type Hop = (typeof hops)[number]

export interface Scenario {
  name: string
  what: string
  hop: Hop
  connections: number
  /** In an open loop, CPU time depends on how requests overlap. Latencies are reported next to those of the direct connection. */
  open?: boolean
  run(port: number, seconds: number, directory: string): Promise<Loaded>
}

const get = (connections: number, hop: Hop = 'http'): Scenario => ({
  name: `${hop === 'http' ? '' : `${hop}-`}small-${connections}`,
  what: `GET of 64 bytes, ${connections} connection${connections === 1 ? '' : 's'}`,
  hop,
  connections,
  run: (port, seconds, directory) => loadHttp({ port, path: '/small', seconds, connections }, directory),
})

const body = (name: string, what: string, path: string, connections: number, bodyBytes?: number, hop: Hop = 'http'): Scenario => ({
  name,
  what: `${what}, ${connections} connections`,
  hop,
  connections,
  run: (port, seconds, directory) => loadHttp({ port, path, seconds, connections, bodyBytes }, directory),
})

const connect = (name: string, connections: number, hop: Hop): Scenario => ({
  name,
  what: `GET of 64 bytes, a new connection for each, ${connections} at a time`,
  hop,
  connections,
  run: (port, seconds, directory) => loadHttp({ port, path: '/small', seconds, connections, closing: true }, directory),
})

const open = (rate: number, hop: Hop = 'http'): Scenario => ({
  name: `${hop === 'http' ? '' : `${hop}-`}open-${rate}`,
  what: `GET of 64 bytes, ${rate} a second (Poisson) over 16 connections`,
  hop,
  connections: 16,
  open: true,
  run: (port, seconds, directory) => loadHttp({ port, path: '/small', seconds, connections: 16, rate }, directory),
})

const edge = (version: 'HTTP/1.1' | 'HTTP/2'): Scenario => ({
  name: `gateway-in${version === 'HTTP/2' ? '-h2' : ''}-64`,
  what: `GET of 64 bytes into the mesh, 64 connections of ${version} over TLS`,
  hop: 'edge',
  connections: 64,
  run: (port, seconds) => loadHttps({ port, seconds, connections: 64, isHttp2: version === 'HTTP/2' }),
})

/** A Node app calls another one. `rate`: 0 for a closed loop. */
const app = (connections: number, rate = 0): Scenario => ({
  name: rate === 0 ? `app-${connections}` : `app-open-${rate}`,
  what: `a Node app calls another, ${rate === 0 ? '' : `${rate} a second (Poisson), `}${connections} at a time; CPU of all processes above the direct call's`,
  hop: 'app',
  connections,
  open: true,
  run: (port, seconds) => loadFromApp(port, { seconds, connections, rate }),
})

export const scenarios: readonly Scenario[] = [
  ...[1, 8, 64, 256].map(connections => get(connections)),
  body('post-64', 'POST of 1 KiB, 1 KiB back', '/post', 64, 1024),
  body('download', 'GET of 1 MiB', '/large', 16),
  body('upload', 'POST of 1 MiB', '/upload', 16, mebibyte),
  connect('connect', 16, 'http'),
  ...[200, 1000, 4000].map(rate => open(rate)),
  get(64, 'peer'),
  open(500, 'peer'),
  {
    name: 'grpc',
    what: 'gRPC unary calls of 64 bytes, 8 connections with 8 at a time',
    hop: 'grpc',
    connections: 8,
    run: (port, seconds, directory) => loadGrpc({ port, seconds, connections: 8, streams: 8 }, directory),
  },
  ...[1, 64].map(connections => get(connections, 'tcp')),
  body('tcp-download', 'GET of 1 MiB from a tcp service', '/large', 16, undefined, 'tcp'),
  body('tcp-upload', 'POST of 1 MiB to a tcp service', '/upload', 16, mebibyte, 'tcp'),
  ...(['tcp', 'peer-tcp'] as const).flatMap(hop => [1, 16].map(connections => connect(`${hop}-connect-${connections}`, connections, hop))),
  {
    name: 'pgbench',
    what: 'pgbench -C -S: a new connection to PostgreSQL for each query, 4 at a time',
    hop: 'postgres',
    connections: 4,
    run: (port, seconds) => loadPostgres(port, seconds, 4),
  },
  get(64, 'gateway'),
  body('gateway-download', 'GET of 1 MiB through a gateway', '/large', 16, undefined, 'gateway'),
  edge('HTTP/1.1'),
  edge('HTTP/2'),
  get(64, 'guest'),
  connect('guest-connect', 16, 'guest'),
  get(64, 'nat'),
  body('nat-download', 'GET of 1 MiB through two gateways', '/large', 16, undefined, 'nat'),
  ...[1, 8, 64].map(connections => app(connections)),
  app(16, 1000),
]

/** Measured once, not in rounds. */
export const memory = 'memory'

/** `only` has names of scenarios, which may end with `*`. */
export function chosen(only: readonly string[] | undefined): { scenarios: Scenario[]; memory: boolean } {
  if (!only) return { scenarios: [...scenarios], memory: true }
  const matches = (name: string, wanted: string) => (wanted.endsWith('*') ? name.startsWith(wanted.slice(0, -1)) : name === wanted)
  const names = [...scenarios.map(({ name }) => name), memory]
  const unknown = only.filter(wanted => !names.some(name => matches(name, wanted)))
  if (unknown.length > 0) throw new Error(`no scenario ${unknown.join(', ')}; there are ${names.join(', ')}`)
  const isWanted = (name: string) => only.some(wanted => matches(name, wanted))
  return { scenarios: scenarios.filter(({ name }) => isWanted(name)), memory: isWanted(memory) }
}
