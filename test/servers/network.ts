/**
 * Hosts in network namespaces, connected by a bridge, so that a test can cut one off: its packets are lost, and no connection is closed. All of it lies in a
 * namespace of this process alone (`inOwnNetwork`), and ends with it.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { readlinkSync } from 'node:fs'
import { start, until } from '../support/processes.ts'
import type { Host } from './hosts.ts'

const marker = 'ISTHMUS_OWN_NETWORK'
/** `needsRoot`: for a program that uses other user ids, which a user namespace lacks. */
const enter = (needsRoot: boolean) => [
  ...(needsRoot ? [] : ['--user', '--map-root-user']),
  '--net',
  '--pid',
  '--fork',
  '--kill-child',
  '--mount-proc',
]

/** Why no such network can be made here. */
export function missingForNetwork({ needsRoot = false } = {}): string | undefined {
  const tools = ['ip', 'nft', 'unshare', 'nsenter'].filter(tool => spawnSync(tool, ['--version']).error !== undefined)
  if (tools.length > 0) return `it needs ${tools.join(', ')}`
  return spawnSync('unshare', [...enter(needsRoot), 'true']).status === 0 ? undefined : 'no network namespace can be made here'
}

/** Runs a program of Node in a network of its own. It ends with this process, and all that it starts with it. Resolves with its exit code. */
export async function inOwnNetwork(
  program: string,
  args: string[],
  onOutput: (text: string) => void,
  { needsRoot = false } = {},
): Promise<number> {
  const child = spawn('unshare', [...enter(needsRoot), process.execPath, program, ...args], {
    env: { ...process.env, [marker]: '1' },
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  child.stdout.on('data', (chunk: Buffer) => onOutput(chunk.toString()))
  return new Promise<number>(resolve => child.once('close', code => resolve(code ?? -1)))
}

export interface NetworkHost extends Host {
  /** Packets from and to it are lost from now on. */
  cut(): void
  /** Only those from and to these hosts are lost. */
  cutFrom(others: Host[]): void
  mend(): void
}

const addressOf = (number: number) => `10.0.0.${number}`
const ip = (...args: string[]) => void execFileSync('ip', args)

export class Network {
  /** Addresses of this process. */
  readonly own: [string, string] = [addressOf(1), addressOf(2)]
  #hosts = 0

  constructor() {
    if (process.env[marker] !== '1') throw new Error('this changes the network of its process: start it with inOwnNetwork')
    // The end of the process that started this one.
    process.stdin.once('end', () => process.exit(1)).resume()
    ip('link', 'set', 'lo', 'up')
    ip('link', 'add', 'hosts', 'type', 'bridge')
    for (const address of this.own) ip('address', 'add', `${address}/24`, 'dev', 'hosts')
    ip('link', 'set', 'hosts', 'up')
  }

  async host(): Promise<NetworkHost> {
    const number = 100 + this.#hosts++
    const link = `host-${number}`
    const holder = spawn('unshare', ['--net', 'sleep', 'infinity'], { stdio: 'ignore' })
    const pid = String(holder.pid)
    const networkOf = (process_: string) => readlinkSync(`/proc/${process_}/ns/net`)
    await until('the host has a network', async () => networkOf(pid) !== networkOf('self'))
    ip('link', 'add', link, 'type', 'veth', 'peer', 'name', 'lan', 'netns', pid)
    ip('link', 'set', link, 'master', 'hosts', 'up')
    const inside = (...command: string[]) => void execFileSync('nsenter', ['-t', pid, '-n', ...command])
    inside('ip', 'link', 'set', 'lo', 'up')
    inside('ip', 'address', 'add', `${addressOf(number)}/24`, 'dev', 'lan')
    inside('ip', 'link', 'set', 'lan', 'up')
    inside('nft', 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }')
    inside('nft', 'add chain ip cut out { type filter hook output priority 0; }')
    return {
      address: addressOf(number),
      start: (command, args, env) => start('nsenter', ['-t', pid, '-n', command, ...args], env),
      // The other end stays up, so that the host notices nothing but silence.
      cut: () => ip('link', 'set', link, 'nomaster'),
      cutFrom(others) {
        const addresses = `{ ${others.map(({ address }) => address).join(', ')} }`
        inside('nft', `add rule ip cut in ip saddr ${addresses} drop; add rule ip cut out ip daddr ${addresses} drop`)
      },
      mend() {
        ip('link', 'set', link, 'master', 'hosts')
        inside('nft', 'flush table ip cut')
      },
    }
  }
}
