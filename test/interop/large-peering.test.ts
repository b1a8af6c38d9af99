/**
 * Two clusters that export many services of 2 KB to one another, both at once: everything arrives on both sides. Between two of ours
 * always, more of them under ISTHMUS_DEEP=1, and with a real Consul, once with each as the dialer, where CONSUL_BIN names one.
 */
import { readFileSync } from 'node:fs'
import t from 'tap'
import { ClusterProcess, until } from '../support/processes.ts'
import { needsProc } from '../support/needs.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'

const skip = consulBin === undefined && 'CONSUL_BIN is not set: no large catalog was exchanged with a real Consul'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)
const deep = process.env['ISTHMUS_DEEP'] === '1'
t.setTimeout(1_200_000)

type Cluster = ClusterProcess | ConsulProcess

const meta = Object.fromEntries([0, 1, 2, 3].map(i => [`note${i}`, 'x'.repeat(500)]))
/** As many as a transaction may change. */
const batch = 60

async function fill(cluster: Cluster, count: number, peer: string): Promise<void> {
  const { datacenter } = cluster
  await cluster.api('PUT', '/v1/catalog/register', { Node: 'n', Address: '127.0.0.1' })
  for (let from = 0; from < count; from += batch) {
    const services = Array.from({ length: Math.min(batch, count - from) }, (_, i) => `${datacenter}-${from + i}`)
    const txn = services.map(name => ({
      Service: { Verb: 'set', Node: 'n', Service: { ID: name, Service: name, Port: 80, Meta: meta } },
    }))
    await cluster.api('PUT', '/v1/txn', txn)
  }
  const Services = [{ Name: '*', Consumers: [{ Peer: peer }] }]
  await cluster.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
}

/** Names of which no instance is there. */
async function missing(importer: Cluster, exporter: Cluster, names: readonly string[]): Promise<string[]> {
  const found = await Promise.all(
    names.map(async name => ((await importer.api('GET', `/v1/health/service/${name}?peer=${exporter.datacenter}`)).json as []).length),
  )
  return names.filter((_, i) => found[i] === 0)
}

/** A clock would measure the other programs of a busy machine; what the work costs is judged by the processors. */
const patienceMs = 300_000

/** Ends when every service of each is imported by the other. */
async function exchange(acceptor: Cluster, dialer: Cluster, count: number): Promise<number> {
  await Promise.all([fill(acceptor, count, dialer.datacenter), fill(dialer, count, acceptor.datacenter)])
  const token = await acceptor.api('POST', '/v1/peering/token', { PeerName: dialer.datacenter })
  const { PeeringToken } = token.json as { PeeringToken: string }
  await dialer.api('POST', '/v1/peering/establish', { PeerName: acceptor.datacenter, PeeringToken })
  const beganMs = performance.now()
  for (const [importer, exporter] of [
    [acceptor, dialer],
    [dialer, acceptor],
  ] as const) {
    let left = Array.from({ length: count }, (_, i) => `${exporter.datacenter}-${i}`)
    const arrived = async (): Promise<boolean> => {
      while (left.length > 0) {
        const part = await missing(importer, exporter, left.slice(0, 50))
        if (part.length > 0) return false
        left = left.slice(50)
      }
      return true
    }
    await until(`${importer.datacenter} imports ${count} services of ${exporter.datacenter}`, arrived, patienceMs, 500)
  }
  return performance.now() - beganMs
}

/** What an agent of ours takes: resident memory, and processor time since it began. */
function costOf({ agent }: ClusterProcess): { miB: number; cpuSeconds: number } {
  const about = (file: string) => readFileSync(`/proc/${agent.child.pid}/${file}`, 'utf8')
  const ticks = about('stat').split(') ')[1]!.split(' ').slice(11, 13)
  return { miB: Number(/VmRSS:\s+(\d+)/.exec(about('status'))?.[1]) / 1024, cpuSeconds: (Number(ticks[0]) + Number(ticks[1])) / 100 }
}

interface Case {
  name: string
  acceptor: () => Promise<Cluster>
  dialer: () => Promise<Cluster>
  count: number
  skip?: string | false
}

const ours = (datacenter: string) => () => ClusterProcess.startInsecure(datacenter)
const real = (datacenter: string) => () => ConsulProcess.start(datacenter)
const cases: Case[] = [
  { name: 'two of ours exchange 700 services', acceptor: ours('alpha'), dialer: ours('omega'), count: 700 },
  {
    name: 'two of ours exchange 3,000 services',
    acceptor: ours('alpha'),
    dialer: ours('omega'),
    count: 3000,
    skip: !deep && 'only with ISTHMUS_DEEP=1',
  },
  { name: 'Consul dials with 700 services', acceptor: ours('alpha'), dialer: real('omega'), count: 700, skip },
  { name: 'Consul accepts with 700 services', acceptor: real('omega'), dialer: ours('alpha'), count: 700, skip },
]

/** CPU seconds per service in the first case. Quadratic work would take more than four times as much in the large one. */
let baseline: number | undefined

for (const { name, acceptor, dialer, count, skip: reason } of cases) {
  void t.test(name, { skip: reason || needsProc(), timeout: 600_000 }, async t => {
    const clusters = await Promise.all([acceptor(), dialer()])
    t.teardown(() => Promise.all(clusters.map(each => each.stop())))
    const agents = clusters.filter(each => each instanceof ClusterProcess)
    const before = agents.map(costOf)
    const ms = await exchange(...clusters, count)
    t.comment(`${count} services each way in ${(ms / 1000).toFixed(1)} s`)
    for (const [i, { miB, cpuSeconds }] of agents.map(costOf).entries()) {
      const [grown, busy] = [miB - before[i]!.miB, cpuSeconds - before[i]!.cpuSeconds]
      t.ok(grown < 256, `memory grew by ${Math.round(grown)} MiB`)
      if (baseline === undefined) baseline = busy / count
      else t.ok(busy / count < 2.5 * baseline, `${busy.toFixed(1)} s of CPU time is proportional to the number of services`)
    }
  })
}
