/** An agent with enforced ACLs as a process of its own: asks it on kept connections, and tells what that has cost it. */
import { Agent, request } from 'node:http'
import { ClusterProcess } from '../test/support/processes.ts'
import { cpuMicros, residentBytes } from './machine/process.ts'

export const root = 'root-token'
const clients = 16

export class AgentUnderTest {
  readonly cluster: ClusterProcess
  readonly #connections = new Agent({ keepAlive: true, maxSockets: clients })

  private constructor(cluster: ClusterProcess) {
    this.cluster = cluster
  }

  static async start(datacenter: string): Promise<AgentUnderTest> {
    const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
    return new AgentUnderTest(await ClusterProcess.startInsecure(datacenter, { acl }))
  }

  /** Fails unless the status is 200. */
  ask(method: string, path: string, body?: object, token = root): Promise<string> {
    const { http: port } = this.cluster.ports
    const options = { port, host: '127.0.0.1', method, path, agent: this.#connections, headers: { 'X-Consul-Token': token } }
    return new Promise((resolve, reject) => {
      const sent = request(options, answer => {
        let text = ''
        answer.on('data', (chunk: Buffer) => (text += chunk.toString()))
        answer.once('end', () => (answer.statusCode === 200 ? resolve(text) : reject(new Error(`${path}: ${text}`))))
      })
      sent.once('error', reject).end(body && JSON.stringify(body))
    })
  }

  /** Without `work`, since the start of the process. */
  async cpuMs(work?: () => Promise<unknown>): Promise<number> {
    const before = work ? cpuMicros(this.#pid) : 0
    await work?.()
    return (cpuMicros(this.#pid) - before) / 1000
  }

  get memoryMiB(): number {
    return residentBytes(this.#pid) / 2 ** 20
  }

  stop(): Promise<void> {
    this.#connections.destroy()
    return this.cluster.stop()
  }

  get #pid(): number {
    return this.cluster.agent.child.pid!
  }
}

/** Calls `work` with each number below `count`, several at a time. */
export async function forEachOf(count: number, work: (i: number) => Promise<unknown>, atOnce = clients): Promise<void> {
  let next = 0
  const client = async () => {
    for (let i = next++; i < count; i = next++) await work(i)
  }
  await Promise.all(Array.from({ length: atOnce }, client))
}

/** Measures two set-ups in turns, and prints a table of the medians and of the second's ratios to the first. */
export async function compare(
  heads: readonly [what: string, first: string, second: string],
  rounds: number,
  measure: (isSecond: boolean) => Promise<Record<string, number>>,
): Promise<void> {
  const pairs: Record<string, number>[][] = []
  for (let round = 0; round < rounds; round += 1) {
    const [one, other] = [await measure(round % 2 === 1), await measure(round % 2 === 0)]
    pairs.push(round % 2 === 1 ? [other, one] : [one, other])
  }
  const sorted = (all: number[]) => all.toSorted((a, b) => a - b)
  const middle = (all: number[]) => sorted(all)[all.length >> 1]!
  const shown = (value: number) => (value >= 100 ? value.toFixed(0) : value.toPrecision(2))
  console.log(`| ${heads.join(' | ')} | ratio (least to most of ${rounds} rounds) |\n|---|---|---|---|`)
  for (const name of Object.keys(pairs[0]![0]!)) {
    const [first, second] = [0, 1].map(at => shown(middle(pairs.map(pair => pair[at]![name]!))))
    const ratios = sorted(pairs.map(([a, b]) => b![name]! / a![name]!))
    console.log(`| ${name} | ${first} | ${second} | ${middle(ratios).toFixed(2)} (${ratios[0]!.toFixed(2)}-${ratios.at(-1)!.toFixed(2)}) |`)
  }
}
