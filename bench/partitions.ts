/**
 * What admin partitions cost: an agent with 200 of them and 100 services in each, as a ratio to one with the same 20,000 services in the default partition.
 * ACLs are enforced, and each team has its own token in both. `--partitions`, `--services`, `--rounds`.
 */
import { Agent, request } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { ClusterProcess } from '../test/support/processes.ts'
import { cpuMicros, residentBytes } from './machine/process.ts'

const { values } = parseArgs({
  options: {
    partitions: { type: 'string', default: '200' },
    services: { type: 'string', default: '100' },
    rounds: { type: 'string', default: '5' },
  },
})
const [teams, services, rounds] = [Number(values.partitions), Number(values.services), Number(values.rounds)]
const root = 'root-token'
const clients = 16
const idleMs = 10_000

async function measure(isPartitioned: boolean): Promise<Record<string, number>> {
  const cluster = await ClusterProcess.start('dc1', {
    acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } },
  })
  const agent = new Agent({ keepAlive: true, maxSockets: clients })
  const ask = (token: string, method: string, path: string, body?: object) =>
    new Promise<string>((resolve, reject) => {
      const options = { port: cluster.ports.http, host: '127.0.0.1', method, path, agent, headers: { 'X-Consul-Token': token } }
      const sent = request(options, answer => {
        let text = ''
        answer.on('data', (chunk: Buffer) => (text += chunk.toString()))
        answer.once('end', () => (answer.statusCode === 200 && text !== '[]' ? resolve(text) : reject(new Error(`${path}: ${text}`))))
      })
      sent.once('error', reject).end(body && JSON.stringify(body))
    })
  const pid = () => cluster.agent.child.pid!
  const cpuMs = async (work: () => Promise<unknown>) => {
    const before = cpuMicros(pid())
    await work()
    return (cpuMicros(pid()) - before) / 1000
  }
  const tokens: string[] = []
  /** Goes through the teams in turn, which is the worst order for caches. */
  const forEach = (work: (token: string, team: number, Service: string) => Promise<unknown>) => () => {
    let next = 0
    const client = async () => {
      for (let i = next++; i < teams * services; i = next++) await work(tokens[i % teams]!, i % teams, `service-${i}`)
    }
    return Promise.all(Array.from({ length: clients }, client))
  }
  const register = (Status: string) =>
    forEach((token, team, Service) =>
      ask(token, 'PUT', '/v1/catalog/register', {
        Node: `node-${team}`,
        Address: '10.0.0.1',
        Service: { Service, Port: 80 },
        Check: { CheckID: Service, Name: 'alive', ServiceID: Service, Status },
      }),
    )
  try {
    for (let team = 0; team < teams; team += 1) {
      const Partition = isPartitioned ? `team-${team}` : 'default'
      if (isPartitioned) await ask(root, 'PUT', '/v1/partition', { Name: Partition })
      const Policies = [{ Name: isPartitioned ? 'partition-management' : 'global-management' }]
      tokens.push((JSON.parse(await ask(root, 'PUT', '/v1/acl/token', { Partition, Policies })) as { SecretID: string }).SecretID)
    }
    const found: Record<string, number> = {}
    found['CPU to register all, ms'] = await cpuMs(register('passing'))
    found['CPU to read the health of each, ms'] = await cpuMs(forEach((token, _, name) => ask(token, 'GET', `/v1/health/service/${name}`)))
    found['CPU to change the health of each, ms'] = await cpuMs(register('warning'))
    found['memory after that, MiB'] = residentBytes(pid()) / 2 ** 20
    await cluster.restartAgent()
    found['CPU for a start, ms'] = cpuMicros(pid()) / 1000
    await delay(idleMs)
    found['memory after a start, MiB'] = residentBytes(pid()) / 2 ** 20
    return found
  } finally {
    agent.destroy()
    await cluster.stop()
  }
}

const pairs: Record<string, number>[][] = []
for (let round = 0; round < rounds; round += 1) {
  const [first, second] = [await measure(round % 2 === 1), await measure(round % 2 === 0)]
  pairs.push(round % 2 === 1 ? [second, first] : [first, second])
}
const sorted = (all: number[]) => all.toSorted((a, b) => a - b)
const middle = (all: number[]) => sorted(all)[all.length >> 1]!
console.log(
  `| ${teams * services} services | in one partition | in ${teams} | ratio (least to most of ${rounds} rounds) |\n|---|---|---|---|`,
)
for (const name of Object.keys(pairs[0]![0]!)) {
  const [one, many] = [0, 1].map(at => middle(pairs.map(pair => pair[at]![name]!)).toFixed(0))
  const ratios = sorted(pairs.map(([a, b]) => b![name]! / a![name]!))
  console.log(`| ${name} | ${one} | ${many} | ${middle(ratios).toFixed(2)} (${ratios[0]!.toFixed(2)}-${ratios.at(-1)!.toFixed(2)}) |`)
}
