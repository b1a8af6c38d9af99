/**
 * What one change costs a hub that shares a service with all its peers: CPU of the agent, of that service's sidecar, of the sidecar of a service with
 * one peer, and of the mesh gateway. Each size is a ratio to the previous one in the same round. `--peers 10,100,1000`, `--rounds`, `--build OTHER/dist`.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../../test/support/free-ports.ts'
import { cpuMicros } from '../machine/process.ts'
import { dist } from '../machine/programs.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { intervalText, pairedRatio, quantile } from '../path/statistics.ts'
import { HubCluster } from './hub-cluster.ts'

const { values } = parseArgs({
  options: {
    peers: { type: 'string', default: '10,100' },
    rounds: { type: 'string', default: '21' },
    build: { type: 'string', multiple: true, default: [] },
  },
})
const sizes = values.peers.split(',').map(Number)
const warmUpRounds = 5
/** A process is considered idle once it uses less CPU than this between two looks. */
const idle = { micros: 500, lookMs: 30 }

async function start(build: string, peers: number) {
  const hub = await HubCluster.start(build, peers)
  const { cluster } = hub
  const [port] = (await freePorts(1)) as [number]
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await hub.share('PUT', 'reports', ['peer-0'])
  const pids = {
    agent: cluster.agent.child.pid!,
    sidecar: await hub.sidecar('api', 1),
    'sidecar of one peer': await hub.sidecar('reports', 1),
    gateway: endsWithUs(await cluster.proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`)).child.pid!,
  }
  return { hub, pids, costs: new Map<string, number[]>() }
}

async function round({ hub, pids, costs }: Awaited<ReturnType<typeof start>>, number: number): Promise<void> {
  const whenIdle = async () => {
    for (let last = Object.values(pids).map(cpuMicros); ;) {
      await delay(idle.lookMs)
      const now = Object.values(pids).map(cpuMicros)
      if (now.every((micros, i) => micros - last[i]! < idle.micros)) return now
      last = now
    }
  }
  const measure = async <T>(change: string, work: () => Promise<T>) => {
    const before = await whenIdle()
    const result = await work()
    const after = await whenIdle()
    for (const [i, role] of number < warmUpRounds ? [] : Object.keys(pids).entries()) {
      const row = `${change} | ${role}`
      costs.set(row, [...(costs.get(row) ?? []), (after[i]! - before[i]!) / 1000])
    }
    return result
  }
  const name = `further-${number}`
  const peer = await measure('one more peer, with its share', async () => {
    const joined = await hub.join(name)
    await hub.share('PUT', 'api', [name])
    return joined
  })
  await measure("a peer's root rotation", () => peer.rotateRoot())
  await hub.share('DELETE', 'api', [name])
  await measure('one share of the common service', () => hub.share('PUT', 'api', [name]))
  await measure('one share of another service', () => hub.share('PUT', 'reports', [name]))
  for (const service of ['api', 'reports']) await hub.share('DELETE', service, [name])
  await hub.cluster.api('DELETE', `/v1/peering/${name}`)
  peer.close()
}

const builds = [dist, ...values.build]
const hubs = []
for (const build of builds) for (const peers of sizes) hubs.push(await start(build, peers))
for (let number = 0; number < warmUpRounds + Number(values.rounds); number++)
  for (const at of hubs.keys()) await round(hubs[(at + number) % hubs.length]!, number)

for (const [at, build] of builds.entries()) {
  const own = hubs.slice(at * sizes.length, (at + 1) * sizes.length)
  const heads = [...sizes.map(peers => `${peers} peers, ms`), ...sizes.slice(1).map((peers, i) => `${peers} of ${sizes[i]}`)]
  console.log(`\n${build}, Node ${process.version}\n\n| change | process | ${heads.join(' | ')} |\n|---|---|${'---|'.repeat(heads.length)}`)
  for (const row of own[0]!.costs.keys()) {
    const all = own.map(({ costs }) => costs.get(row)!)
    const ratios = all.slice(1).map((each, i) => intervalText(pairedRatio(each, all[i]!)))
    console.log(`| ${row} | ${[...all.map(each => quantile(each, 0.5).toFixed(1)), ...ratios].join(' | ')} |`)
  }
}
for (const { hub } of hubs) await hub.stop()
