/** A vendor of `isthmus up` in this network namespace, and its customers in another one. */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { statusOf } from '../../src/api-client/errors.ts'
import { Host, roles } from '../../src/cli/commands/up/host.ts'
import { type Running, start, until } from '../../test/support/processes.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import type { MemoryLimit } from './memory-limit.ts'
import { answers, type Order, type Task } from './orders.ts'

const customersPerProcess = 125
/** The first customers have a process of their own, because a full one stalls for seconds when all its customers reconnect. */
export const probedCustomers = 5
/** In a fleet with a database, this customer causes the trouble. It has a process of its own. */
export const troubledCustomer = probedCustomers
const network = `set -e; mount -t tmpfs none /run; ip netns add customers; ip link add wan type veth peer name wan netns customers
  ip link set lo up; ip addr add 10.7.0.1/24 dev wan; ip link set wan up
  ip netns exec customers sh -c 'ip link set lo up; ip addr add 10.7.0.2/24 dev wan; ip link set wan up'`
export const portOf = (number: number) => 10_000 + number

export class Fleet {
  size = 0
  /** Customers also import the vendor's database `pg`. Set it before adding any. */
  hasDatabase = false
  readonly #build: string
  readonly #home = scratchDirectory()
  readonly host = new Host(join(this.#home, 'data'))
  readonly #processes: Map<number, Promise<ChildProcess>> = new Map()
  readonly #replies = new Map<number, (isOk: boolean) => void>()
  #orders = 0
  #supervisor: Running | undefined

  /** `build` is a dist directory. */
  constructor(build: string) {
    this.#build = build
    execFileSync('sh', ['-c', network])
    createServer((_, response) => response.end('api')).listen(8080, '127.0.0.1')
  }

  get program(): string[] {
    return [process.execPath, join(this.#build, 'bin/isthmus.js')]
  }

  get pids(): number[] {
    return roles.map(role => this.host.pid(role))
  }

  /** The PSS of each of those processes; 0 for one that is being restarted. */
  get memoryMiB(): number[] {
    return this.pids.map(pid => {
      try {
        return Number(/Pss: +(\d+)/.exec(readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'))![1]) / 1024
      } catch {
        return 0
      }
    })
  }

  /** Bytes in both directions, with Ethernet headers. */
  get wireBytes(): number {
    const fields = /wan:\s*(.*)/.exec(readFileSync('/proc/net/dev', 'utf8'))![1]!.split(/\s+/)
    return Number(fields[0]) + Number(fields[8])
  }

  get refusedDials(): number {
    const [names, values] = readFileSync('/proc/net/snmp', 'utf8').match(/^Tcp:.*/gm)!
    return Number(values!.split(' ')[names.split(' ').indexOf('OutRsts')])
  }

  async startVendor(limit?: MemoryLimit): Promise<void> {
    const up = (this.#supervisor = this.#start('up --foreground --name vendor --public 10.7.0.1:8443', limit?.prefix))
    await until('the vendor is up', async () => up.log().includes('is up') || up.child.exitCode !== null, 300_000)
    if (up.child.exitCode !== null) throw new Error(up.log())
  }

  async stopVendor(): Promise<void> {
    this.#supervisor!.child.kill()
    await once(this.#supervisor!.child, 'exit')
  }

  /** Runs the steps of an upgrade, by making `up` believe that the program has changed. */
  async upgradeVendor(): Promise<void> {
    this.host.write('host.json', this.host.read('host.json').replace('"program": "', '$&former '), 0o644)
    await this.run('up --foreground')
  }

  /** Connects one more customer, and waits until calls pass in both directions. Without a port, the vendor does not call it. */
  async add({ hasPort = true } = {}): Promise<void> {
    const number = this.size++
    const [client, Peer] = [this.host.client(), `c${number}`]
    const { PeeringToken } = await client.json('POST', '/v1/peering/token', { body: { PeerName: Peer } })
    await this.order(number, { kind: 'start', token: PeeringToken, hasDatabase: this.hasDatabase })
    if (number === 0 && this.hasDatabase) await this.run('share pg --app tcp://localhost:5432 --with c0')
    await (number === 0 ? this.run('share api --app http://localhost:8080 --with c0') : this.share('PUT', number))
    if (!hasPort) return void (await until(`${Peer} is connected`, () => this.order(number, { kind: 'call' }), 600_000))
    const body = { Service: 'db', Peer, Listen: `${portOf(number)}` }
    await client.call('PUT', '/v1/isthmus/ports', { body }).catch(async (error: unknown) => {
      // Release 92ab3a5 lacks this route.
      if (statusOf(error) !== 404) throw error
      await this.run(`import db@${Peer} --listen ${body.Listen}`)
    })
    await until(`${Peer} is connected`, () => this.works(number), 600_000)
  }

  async share(method: 'PUT' | 'DELETE', number: number): Promise<void> {
    const Services = this.hasDatabase ? ['api', 'pg'] : ['api']
    await this.host.client().call(method, '/v1/isthmus/shares', { body: { Services, Callers: [`host@c${number}`] } })
  }

  /** Counts the customers whose peering stream has delivered something since this time. */
  async heardSince(sinceMs: number): Promise<number> {
    const all = await this.host.client().json('GET', '/v1/peerings')
    return all.filter(each => Date.parse(each.StreamStatus.LastReceive ?? '') >= sinceMs).length
  }

  /** Makes one call in each direction. */
  async works(number: number): Promise<boolean> {
    return (await Promise.all([answers(portOf(number)), this.order(number, { kind: 'call' })])).every(Boolean)
  }

  #start(line: string, prefix: string[] = []): Running {
    const env = { HOME: this.#home, ISTHMUS_DATA_DIR: this.host.directory }
    const [program, ...words] = [...prefix, ...this.program, ...line.split(' ')]
    return start(program!, words, env)
  }

  /** Returns the output of a command. */
  async run(line: string): Promise<string> {
    const command = this.#start(line)
    if ((await once(command.child, 'close'))[0] !== 0) throw new Error(`isthmus ${line}: ${command.log()}`)
    return command.log()
  }

  processOf(number: number): Promise<ChildProcess> {
    const group = this.hasDatabase && number === troubledCustomer ? -1 : Math.floor((number - probedCustomers) / customersPerProcess) + 1
    if (!this.#processes.has(group)) this.#processes.set(group, this.#spawn())
    return this.#processes.get(group)!
  }

  async order(number: number, task: Task): Promise<boolean> {
    const child = await this.processOf(number)
    const id = ++this.#orders
    child.send({ id, number, ...task } satisfies Order)
    return new Promise<boolean>(resolve => this.#replies.set(id, resolve)).finally(() => this.#replies.delete(id))
  }

  async #spawn(): Promise<ChildProcess> {
    const command = ['netns', 'exec', 'customers', process.execPath, join(import.meta.dirname, 'customers.js'), this.#build]
    // Real customers take no CPU from their vendor.
    const child = spawn('nice', ['-n', this.#processes.size === 0 ? '0' : '10', 'ip', ...command], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    })
    child.on('message', ({ id, isOk }: { id: number; isOk: boolean }) => this.#replies.get(id)?.(isOk))
    child.on('exit', (code, signal) => {
      console.error(`A process of customers ended with ${signal ?? code}. If it was killed, check that the machine has enough memory.`)
      process.exit(1)
    })
    await once(child, 'message')
    return child
  }
}
