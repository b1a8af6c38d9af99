/** Latency and failures of a quiet pair of services while another pair is flooded: in one `sidecar --all`, and in separate sidecars on the same core. */
import { readFileSync } from 'node:fs'
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../test/support/free-ports.ts'
import { call, until } from '../test/support/processes.ts'
import { openLoop } from '../src/cli/commands/diagnostics/load/loops.ts'
import { moveTo, runOn } from './machine/programs.ts'
import { scratchDirectory } from './machine/scratch.ts'
import { startBackend } from './path/backend.ts'
import { Mesh, thisBuild } from './path/pairs/isthmus.ts'

const { values } = parseArgs({ options: { seconds: { type: 'string', default: '4' }, only: { type: 'string', default: '' } } })
const seconds = Number(values.seconds)
if (!(Number.isInteger(seconds) && seconds > 0)) throw new Error('--seconds must be a positive whole number')

const directory = scratchDirectory()
const backend = await startBackend(directory)
const get = (path: string) => Buffer.from(`GET ${path} HTTP/1.1\r\nHost: api\r\n\r\n`)

type Ports = Record<'http' | 'http2' | 'tcp' | 'exposed', number>

async function startHost(isShared: boolean) {
  const mesh = await Mesh.start(thisBuild, { directory }, 'dc1')
  const pids: number[] = []
  const start = async (...args: string[]) => pids.push((await mesh.proxy('measured', 'sidecar', ...args)).child.pid!)
  const addPair = async (name: string, protocol = name, Expose = {}) => {
    const [Port, LocalBindPort] = (await freePorts(2)) as [number, number]
    await mesh.serve(`${name}-api`, protocol === 'http2' ? backend.grpc : backend.http, protocol, [{ Name: name, Action: 'allow' }])
    const SidecarService = { Port, Proxy: { Expose, Upstreams: [{ DestinationName: `${name}-api`, LocalBindPort }] } }
    await mesh.api('PUT', '/v1/agent/service/register', { Name: name, Port: backend.http, Connect: { SidecarService } })
    if (!isShared) for (const each of [`${name}-api`, name]) await start('--for', each)
    return LocalBindPort
  }
  const quiet = await addPair('quiet', 'http')
  const [exposed] = (await freePorts(1)) as [number]
  const http = await addPair('http', 'http', { Paths: [{ Path: '/small', ListenerPort: exposed, LocalPathPort: backend.http }] })
  const noisy: Ports = { exposed, http, http2: await addPair('http2'), tcp: await addPair('tcp') }
  if (isShared) await start('--all')
  for (const port of [quiet, noisy.http, noisy.tcp]) {
    await until('a call succeeds', async () => (await call(port, '/small')).status === 200)
    await runOn('load', 'wrk', ['-t1', '-c8', '-d2', `http://127.0.0.1:${port}/small`])
  }
  await h2load(noisy.http2, 2, 4)
  return { mesh, pids, quiet, noisy }
}

/** Resolves to the rate of the flood, and its failures. */
async function wrk(port: number, connections: number, path: string, ...flags: string[]): Promise<string> {
  const { stdout } = await runOn('load', 'wrk', ['-t1', `-c${connections}`, `-d${seconds}`, ...flags, `http://127.0.0.1:${port}${path}`])
  const failed = [...stdout.matchAll(/(?:connect|read|write|timeout|responses:) (\d+)/g)].reduce((sum, [, count]) => sum + Number(count), 0)
  return `${/Requests\/sec: +(\d+)/.exec(stdout)?.[1]} (${failed})`
}

async function h2load(port: number, connections: number, streams: number): Promise<string> {
  const { stdout } = await runOn('load', 'h2load', [`-c${connections}`, `-m${streams}`, `-D${seconds}`, `http://127.0.0.1:${port}/answer`])
  return `${/(\d+)\.\d+ req\/s/.exec(stdout)?.[1]} (${/(\d+) failed/.exec(stdout)?.[1]})`
}

async function stall(port: number, length: number): Promise<string> {
  const sockets = Array.from({ length }, () => connect(port, '127.0.0.1').on('error', () => {}))
  // More than the buffers of the kernel hold.
  for (const socket of sockets) socket.pause().write(get('/large').toString().repeat(8))
  await delay(seconds * 1000)
  for (const socket of sockets) socket.destroy()
  return ''
}

const floods: Record<string, (ports: Ports) => Promise<string>> = {
  none: async () => '',
  '64 connections': ({ http }) => wrk(http, 64, '/small'),
  '1,000 connections': ({ http }) => wrk(http, 1000, '/small'),
  'new connections': ({ http }) => wrk(http, 256, '/small', '-H', 'Connection: close'),
  '64 downloads': ({ http }) => wrk(http, 64, '/large'),
  '100 stalled readers': ({ http }) => stall(http, 100),
  'an exposed path': ({ exposed }) => wrk(exposed, 200, '/small'),
  '1,000 HTTP/2 streams': ({ http2 }) => h2load(http2, 10, 100),
  '1,000 TCP connections': ({ tcp }) => wrk(tcp, 1000, '/small'),
  'new TCP connections': ({ tcp }) => wrk(tcp, 256, '/small', '-H', 'Connection: close'),
  '64 TCP downloads': ({ tcp }) => wrk(tcp, 64, '/large'),
}
const peakMiB = (pid: number) => Number(/^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]) / 1024

moveTo('load', process.pid)
console.log(
  '| sidecars | flood | its requests/s (failed) | quiet: failed | p50, ms | p99, ms | peak RSS, MiB |\n|---|---|---|---|---|---|---|',
)
for (const kind of ['shared', 'separate']) {
  const chosen = Object.entries(floods).filter(([name]) => new RegExp(values.only).test(`${kind} ${name}`))
  if (chosen.length === 0) continue
  const { mesh, pids, quiet, noisy } = await startHost(kind === 'shared')
  const target = { host: '127.0.0.1', port: quiet, method: 'GET', bytes: get('/small'), timeoutMs: 5000 }
  for (const [name, flood] of chosen) {
    const [rate, report] = await Promise.all([flood(noisy), openLoop(target, { connections: 32, rate: 100, durationMs: seconds * 1000 })])
    const { requests, statuses, latencyMs } = report
    const failed = `${requests - (statuses['200'] ?? 0)} of ${requests}`
    const peak = pids.reduce((sum, pid) => sum + peakMiB(pid), 0)
    console.log(`| ${[kind, name, rate, failed, latencyMs.p50.toFixed(1), latencyMs.p99.toFixed(1), peak.toFixed(0)].join(' | ')} |`)
    await until('the abandoned connections are gone', async () => (await call(noisy.tcp, '/small')).status === 200)
    await delay(1000)
  }
  await mesh.stop()
}
// Its exit handler stops the processes.
process.exit(0)
