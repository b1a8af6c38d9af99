/**
 * What one change costs a hub that shares a service with all its peers: CPU of the agent, of the sidecars of that service and of one with a single
 * peer, and of the mesh gateway, less their idle CPU. Each size is a ratio to the previous one in the same round.
 * `--peers 10,100,1000`, `--rounds`, `--build OTHER/dist`; earlier builds accept at most 512 peers.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../../test/support/free-ports.ts'
import { cpuMicros } from '../machine/process.ts'
import { dist } from '../machine/programs.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { intervalText, pairedRatio, quantile } from '../path/statistics.ts'
import { HubCluster } from './hub-cluster.ts'
import { ScriptedPeer } from './scripted-peer.ts'

const { values } = parseArgs({
  options: {
    peers: { type: 'string', default: '10,100,1000' },
    rounds: { type: 'string', default: '21' },
    build: { type: 'string', multiple: true, default: [] },
  },
})
const sizes = values.peers.split(',').map(Number)
const warmUpRounds = 5
/** A cost can be negative when the idle CPU of its round was above average. */
const leastMs = 0.1

async function start(build: string, peers: number) {
  const hub = await HubCluster.start(build, peers)
  const { cluster } = hub
  const [port] = (await freePorts(1)) as [number]
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await hub.share('PUT', 'reports', ['peer-0'])
  const pids = {
    agent: [cluster.agent.child.pid!],
    sidecars: [await hub.sidecar('api', 1), await hub.sidecar('reports', 1)],
    gateway: [endsWithUs(await cluster.proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`)).child.pid!],
  }
  return { hub, pids, costs: new Map<string, number[]>() }
}

async function round({ hub, pids, costs }: Awaited<ReturnType<typeof start>>, number: number): Promise<void> {
  const cpuMs = () => Object.values(pids).map(each => each.reduce((sum, pid) => sum + cpuMicros(pid), 0) / 1000)
  const settle = () => delay(100 + hub.peers.length / 3)
  const observe = async (work: () => Promise<unknown>) => {
    const [before, beganMs] = [cpuMs(), performance.now()]
    await work()
    await settle()
    return { used: cpuMs().map((ms, i) => ms - before[i]!), elapsedMs: performance.now() - beganMs }
  }
  const idle = await observe(settle)
  const measure = async (change: string, work: () => Promise<unknown>) => {
    const { used, elapsedMs } = await observe(work)
    for (const [i, role] of number < warmUpRounds ? [] : Object.keys(pids).entries()) {
      const row = `${change} | ${role}`
      costs.set(row, [...(costs.get(row) ?? []), Math.max(leastMs, used[i]! - (idle.used[i]! * elapsedMs) / idle.elapsedMs)])
    }
  }
  const name = `further-${number}`
  const peer = new ScriptedPeer(name)
  await measure('one more peer, with its share', () => peer.join(hub.cluster).then(() => hub.share('PUT', 'api', [name])))
  await measure("a peer's root rotation", () => peer.rotateRoot())
  await hub.share('DELETE', 'api', [name])
  await settle()
  await measure('one share of the common service', () => hub.share('PUT', 'api', [name]))
  await measure('one share of another service', () => hub.share('PUT', 'reports', [name]))
  for (const service of ['api', 'reports']) await hub.share('DELETE', service, [name])
  peer.close()
  await hub.cluster.api('DELETE', `/v1/peering/${name}`)
  await settle()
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
