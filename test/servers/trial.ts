/**
 * A cluster of three servers under load, while its processes are killed, frozen and cut off from the network. Run as a program, it is the inner part: in a
 * network of its own, with its options as JSON.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { withFakeClock } from '../support/fake-clock-library.ts'
import { seeded } from '../support/seeded.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { allReady, startConsul, startIsthmus, stopCluster, type Cluster } from './clusters.ts'
import { ClusterClient } from './cluster-client.ts'
import { inflictAll } from './faults.ts'
import type { Program } from './hosts.ts'
import { judge, type Verdict } from './history.ts'
import { KvReads, startKvLoad } from './kv-load.ts'
import type { Run } from './load.ts'
import { startLockLoad } from './lock-load.ts'
import { inOwnNetwork, Network, type NetworkHost } from './network.ts'
import { startMeshTraffic, type Requests } from './mesh-traffic.ts'
import { startRegistrationLoad } from './registration-load.ts'

const self = fileURLToPath(import.meta.url)

export interface TrialOptions {
  seed: number
  seconds: number
  /** A fault begins every so many seconds; 0 for none. */
  everySeconds: number
  /** The program that judges histories. */
  judge: string
  /** A real Consul instead of isthmus. */
  consulBin?: string
  /** What the clock of each server is ahead, such as `+10s`. */
  clocks?: string[]
  /** Keeps histories, pictures of bad ones and logs. */
  keep?: string
}

export interface Findings {
  faults: string[]
  /** Operations in the history by kind, and those without an answer. */
  operations: Record<string, number>
  verdict: Verdict
  /** Keys whose history is wrong even without default reads. */
  wrongAnyway: string[]
  surprises: string[]
  /** Requests through two sidecars, and those that failed. */
  requests: Requests
}

/** `onProgress` is told of each fault. */
export async function runTrial(options: TrialOptions, onProgress: (text: string) => void): Promise<Findings> {
  const directory = temporaryDirectory('trial')
  const code = await inOwnNetwork(self, [JSON.stringify(options), directory], onProgress)
  if (code !== 0) throw new Error(`the trial ended with ${code}`)
  return JSON.parse(readFileSync(join(directory, 'findings.json'), 'utf8')) as Findings
}

/** Reads each key at each server. An acknowledged write that was lost is missing here at the latest. */
async function readAll(run: Run, reads: KvReads): Promise<void> {
  const client = new ClusterClient(run.cluster, 1000)
  const keys = new Set(run.history.map(({ key }) => key).filter(key => /^(?:load|lock)\//.test(key)))
  for (const { host } of run.cluster.servers)
    for (const key of keys) await reads.read(client, key, { isConsistent: true, host: host.address })
  client.close()
}

async function underLoad(
  cluster: Cluster,
  { seed, seconds, everySeconds }: TrialOptions,
  network: Network,
): Promise<{ run: Run; faults: string[]; requests: Findings['requests'] }> {
  const random = seeded(seed)
  const run: Run = { cluster, random: seeded(seed + 1), history: [], surprises: [] }
  const reads = new KvReads(run)
  const faults: string[] = []
  const stopTraffic = cluster.name === 'isthmus' ? await startMeshTraffic(cluster, network.own) : undefined
  const stops = [startKvLoad(run, reads, { clients: 12, perSecond: 300 }, 0)]
  // Consul ends sessions before their TTL when its leader changes.
  if (cluster.name === 'isthmus') {
    stops.push(startLockLoad(run, reads, { clients: 6, perSecond: 8 }, 100), startRegistrationLoad(run, { clients: 4, perSecond: 40 }, 200))
  }
  const endsMs = performance.now() + seconds * 1000
  if (everySeconds > 0) {
    await inflictAll([...cluster.servers, ...cluster.etcd], random, { everyMs: everySeconds * 1000, endsMs }, text => {
      faults.push(text)
      process.stdout.write(`${text}\n`)
    })
  }
  await new Promise(resolve => setTimeout(resolve, endsMs - performance.now()))
  await Promise.all(stops.map(stop => stop()))
  const requests = (await stopTraffic?.()) ?? { sent: 0, failed: [], slowestMs: 0 }
  await allReady(cluster)
  await readAll(run, reads)
  return { run, faults, requests }
}

async function main(options: TrialOptions, directory: string): Promise<void> {
  const network = new Network()
  const hosts = [await network.host(), await network.host(), await network.host()]
  const alter = (program: Program): Program => {
    const offset = options.clocks?.[hosts.indexOf(program.host as NetworkHost)]
    return program.kind === 'server' && offset !== undefined ? { ...program, env: withFakeClock({ FAKETIME: offset }) } : program
  }
  const cluster = options.consulBin
    ? await startConsul(options.consulBin, { hosts, directory })
    : await startIsthmus({ hosts, etcdHosts: [await network.host(), await network.host(), await network.host()], directory, alter })
  const { run, faults, requests } = await underLoad(cluster, options, network)
  await stopCluster(cluster)
  const { history, surprises } = run
  if (options.keep !== undefined) {
    writeFileSync(join(options.keep, 'history.ndjson'), history.map(each => `${JSON.stringify(each)}\n`).join(''))
    for (const each of [...cluster.servers, ...cluster.etcd]) writeFileSync(join(options.keep, `${each.name}.log`), each.log())
  }
  const verdict = await judge(options.judge, history, options.keep)
  const doubtful = new Set(verdict.faults.map(({ key }) => key))
  const withoutDefault = history.filter(({ key, isDefaultRead }) => doubtful.has(key) && isDefaultRead !== true)
  const wrongAnyway = doubtful.size === 0 ? [] : (await judge(options.judge, withoutDefault)).faults.map(({ key }) => key)
  const operations: Record<string, number> = {}
  for (const { kind, return: end } of history) {
    operations[kind] = (operations[kind] ?? 0) + 1
    if (end === 0) operations['lost'] = (operations['lost'] ?? 0) + 1
  }
  const findings: Findings = { faults, operations, verdict, wrongAnyway, surprises, requests }
  writeFileSync(join(directory, 'findings.json'), JSON.stringify(findings))
}

if (process.argv[1] === self) {
  await main(JSON.parse(process.argv[2]!) as TrialOptions, process.argv[3]!)
  process.exit(0)
}
