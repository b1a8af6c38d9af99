/**
 * CPU for a connection with a full mutual TLS handshake: a sidecar pair without multiplexing, as a ratio to a bare Node TLS pair in the same round.
 * The callee is shared with `--peers 1,100`. `--rounds`, `--connections` in each round, `--build OTHER/dist`.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect, createServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { externalSni } from '../../src/mesh/names/sni.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { start, until, type Running } from '../../test/support/processes.ts'
import { cpuMicros } from '../machine/process.ts'
import { dist } from '../machine/programs.ts'
import { endsWithUs, scratchDirectory } from '../machine/scratch.ts'
import { mintCertificates } from '../path/certificates.ts'
import { intervalText, pairedRatio, quantile } from '../path/statistics.ts'
import { HubCluster } from './hub-cluster.ts'

const { values } = parseArgs({
  options: {
    peers: { type: 'string', default: '1,100' },
    rounds: { type: 'string', default: '15' },
    connections: { type: 'string', default: '50' },
    build: { type: 'string', multiple: true, default: [] },
  },
})
const warmUpRounds = 4
const connections = Number(values.connections)

interface Pair {
  name: string
  port: number
  /** The caller's proxy, then the callee's. */
  pids: number[]
  stop(): Promise<unknown>
}

const app = createServer(socket => socket.on('error', () => {}).once('data', bytes => socket.end(bytes))).listen(0, '127.0.0.1')
await once(app.unref(), 'listening')
const appPort = (app.address() as AddressInfo).port

async function isEchoed(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  socket.write('x')
  await new Promise(resolve => socket.resume().once('close', resolve))
  return socket.bytesRead === 1
}

function startBare(...args: (string | number)[]): Running {
  return endsWithUs(start(process.execPath, [join(import.meta.dirname, 'bare-proxy.js'), ...args.map(String)]))
}

async function barePair(): Promise<Pair> {
  const { rootPath, web, api } = await mintCertificates(scratchDirectory())
  const [port, between] = (await freePorts(2)) as [number, number]
  const caller = startBare('caller', port, between, 'api', rootPath, web.certPath, web.keyPath)
  const callee = startBare('callee', between, appPort, 'api', rootPath, api.certPath, api.keyPath)
  return { name: 'bare Node', port, pids: [caller.child.pid!, callee.child.pid!], stop: () => Promise.all([caller.stop(), callee.stop()]) }
}

/** Two callers of one sidecar. Like an Envoy, neither offers a protocol of isthmus. */
async function sidecarPairs(build: string, peers: number): Promise<Pair[]> {
  const hub = await HubCluster.start(build, peers)
  const { cluster } = hub
  const [localPort, peerPort] = (await freePorts(2)) as [number, number]
  const callee = await hub.sidecar('api', appPort)
  const Upstreams = [{ DestinationName: 'api', LocalBindPort: localPort, Config: { tcp_multiplexing: false } }]
  const local = await hub.sidecar('web', appPort, { Upstreams })
  const { Port } = (await cluster.api('GET', '/v1/agent/service/api-sidecar-proxy')).json as { Port: number }
  const ca = (await cluster.api('GET', '/v1/connect/ca/roots')).json as { TrustDomain: string; Roots: { RootCert: string }[] }
  const files = [ca.Roots[0]!.RootCert, ...(await hub.peers[0]!.leaf('web'))].map((pem, i) => {
    const path = join(cluster.directory, `caller-${i}.pem`)
    writeFileSync(path, pem, { mode: 0o600 })
    return path
  })
  const ofPeer = startBare('caller', peerPort, Port, externalSni('api', hub.peers[0]!.name, ca.TrustDomain), ...files)
  const name = `${build === dist ? 'isthmus' : build}, shared with ${peers}`
  return [
    { name: `${name}: a local sidecar calls`, port: localPort, pids: [local, callee], stop: () => hub.stop() },
    { name: `${name}: a bare proxy of a peer calls`, port: peerPort, pids: [ofPeer.child.pid!, callee], stop: () => ofPeer.stop() },
  ]
}

const pairs = [await barePair()]
for (const build of [dist, ...values.build])
  for (const peers of values.peers.split(',')) pairs.push(...(await sidecarPairs(build, Number(peers))))
for (const { name, port } of pairs) await until(`${name} forwards`, () => isEchoed(port))

/** By pair: the caller's, the callee's and their sum, in ms for each round. */
const costs = pairs.map((): number[][] => [[], [], []])
for (let round = 0; round < warmUpRounds + Number(values.rounds); round++) {
  for (const at of pairs.map((_, i) => (i + round) % pairs.length)) {
    const { name, port, pids } = pairs[at]!
    const before = pids.map(cpuMicros)
    for (let i = 0; i < connections; i++) if (!(await isEchoed(port))) throw new Error(`${name} has lost a connection`)
    const [caller, callee] = pids.map((pid, i) => (cpuMicros(pid) - before[i]!) / connections / 1000) as [number, number]
    if (round >= warmUpRounds) for (const [i, cost] of [caller, callee, caller + callee].entries()) costs[at]![i]!.push(cost)
  }
}

console.log(`| Node ${process.version}: ms, and of the bare pair | caller | callee | both |\n|---|---|---|---|`)
for (const [at, { name }] of pairs.entries()) {
  const ratio = (i: number) => (at === 0 ? '' : `; ${intervalText(pairedRatio(costs[at]![i]!, costs[0]![i]!))}`)
  console.log(`| ${name} | ${costs[at]!.map((each, i) => quantile(each, 0.5).toFixed(2) + ratio(i)).join(' | ')} |`)
}
for (const pair of pairs) await pair.stop()
