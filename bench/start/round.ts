/** One round of `bench:start` for one program: three starts of an agent on loopback, and the commands against one of them. Consul takes the same arguments. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, start } from '../../test/support/processes.ts'
import { commandMs } from '../machine/command-cpu.ts'
import { cpuMicros, residentBytes } from '../machine/process.ts'
import { endsWithUs, scratchDirectory } from '../machine/scratch.ts'

export interface Contender {
  name: string
  /** The command line before the arguments. */
  program: string[]
  env: Record<string, string>
}

/** An agent is idle once it has used less than `cpuMs` within `windowMs`. */
const idle = { windowMs: 500, cpuMs: 10 }
const pollMs = 4
const loopback = '127.0.0.1'

/** The figures by the names of their rows. */
export async function measureRound({ name, program, env }: Contender): Promise<Map<string, number>> {
  const directory = scratchDirectory()
  const file = (fileName: string, content: object) => {
    writeFileSync(join(directory, fileName), JSON.stringify(content))
    return join(directory, fileName)
  }
  const [http, dns, grpcTls, server, serfLan] = (await freePorts(5)) as [number, ...number[]]
  const ports = { http, dns, grpc: -1, grpc_tls: grpcTls }
  const ofConsul = {
    ports: { ...ports, server, serf_lan: serfLan, serf_wan: -1 },
    serf_lan: loopback,
    addresses: { http: loopback, dns: loopback, grpc_tls: loopback },
    performance: { raft_multiplier: 1 },
    disable_update_check: true,
  }
  const listeners = {
    node_name: 'one',
    bind_addr: loopback,
    ports,
    connect: { enabled: true },
    ...(name === 'consul' ? ofConsul : { secure: false }),
  }
  const stored = file('stored.json', { ...listeners, server: true, bootstrap: true, data_dir: join(directory, 'data') })
  const figures = new Map<string, number>()

  async function startAgent(row: string, args: string[]) {
    const agent = endsWithUs(start(program[0]!, [...program.slice(1), 'agent', ...args], env))
    const cpuMs = () => cpuMicros(agent.child.pid!) / 1000
    async function answered(isReady: (text: string) => boolean) {
      for (;;) {
        const answer = await call(http, '/v1/status/leader').catch(() => undefined)
        if (answer?.status === 200 && isReady(answer.text)) return
        if (agent.child.exitCode !== null) throw new Error(`${name} ended: ${agent.log()}`)
        await delay(pollMs)
      }
    }
    await answered(() => true)
    figures.set(`${row}: first answer`, cpuMs())
    // Consul answers before it has elected itself.
    await delay(idle.windowMs)
    await answered(leader => leader.includes(':'))
    for (let before = 0; cpuMs() - before >= idle.cpuMs; await delay(idle.windowMs)) before = cpuMs()
    figures.set(`${row}: idle`, cpuMs())
    figures.set(`${row}: resident MiB`, residentBytes(agent.child.pid!) / 2 ** 20)
    return agent
  }

  await (await startAgent('agent --dev', ['-dev', '-config-file', file('dev.json', listeners)])).stop()
  await (await startAgent('first start', ['-config-file', stored])).stop()
  const agent = await startAgent('restart', ['-config-file', stored])
  const commands = {
    'kv put': ['key', 'value'],
    'kv get': ['key'],
    members: [],
    'catalog services': [],
    'config write': [file('entry.json', { Kind: 'service-defaults', Name: 'web', Protocol: 'http' })],
    'services register': [file('service.json', { service: { name: 'web', port: 8080 } })],
    version: [],
    '--help': [],
  }
  const address = { CONSUL_HTTP_ADDR: `${loopback}:${http}`, ISTHMUS_HTTP_ADDR: `${loopback}:${http}` }
  for (const [words, args] of Object.entries(commands))
    figures.set(words, await commandMs([...program, ...words.split(' '), ...args], { ...env, ...address }))
  await agent.stop()
  return figures
}
