// Runs a real etcd on loopback, with one member or several, in a temporary directory. `ETCD_BIN` names another program than the one in the PATH.
import { spawn, type ChildProcess } from 'node:child_process'
import { rmSync } from 'node:fs'
import { get } from 'node:http'
import { join } from 'node:path'
import { which } from '../../bench/machine/programs.ts'
import { freePorts } from './free-ports.ts'
import { temporaryDirectory } from './temporary-directory.ts'
import { until } from './until.ts'

const program = process.env.ETCD_BIN ?? which('etcd')

/** The reason for tap's `skip`, or false. A skipped test is easily missed in a run of many files, so it is also written to stderr. */
export const skipWithoutEtcd =
  program === undefined ? 'there is no etcd in the PATH, and ETCD_BIN is not set: nothing was tested against it' : false
if (skipWithoutEtcd) process.stderr.write(`# SKIPPED: ${skipWithoutEtcd}\n`)

/** Flags for one member that is started often. */
export const quickElection = { 'heartbeat-interval': '10', 'election-timeout': '100' }

export interface EtcdOptions {
  /** Default: 1. */
  members?: number
  /** Files for https. Clients must then have a certificate of the same authority. */
  tls?: { ca: string; cert: string; key: string }
  /** Further flags for every member. */
  flags?: Readonly<Record<string, string>>
}

export interface EtcdMember {
  endpoint: string
  /** Its data. */
  directory: string
  /** The plain address of its metrics and of /health. */
  health: string
  peerUrl: string
  child: ChildProcess
  log(): string
  /** `flags` replace those of the first start. */
  start(flags?: Record<string, string>): Promise<void>
  /** Ends the process at once, unless told otherwise. */
  stop(signal?: NodeJS.Signals): Promise<void>
}

export interface EtcdCluster {
  endpoints: string[]
  members: EtcdMember[]
  /** Ends all members and removes their data. */
  close(): Promise<void>
}

export async function startEtcd({ members: count = 1, tls, flags = {} }: EtcdOptions = {}): Promise<EtcdCluster> {
  const directory = temporaryDirectory('etcd')
  const ports = await freePorts(3 * count)
  const scheme = tls ? 'https' : 'http'
  const peers = Array.from({ length: count }, (_, i) => `m${i}=http://127.0.0.1:${ports[3 * i + 1]}`).join(',')
  const members = Array.from({ length: count }, (_, i): EtcdMember => {
    const [client, peer, metrics] = ports.slice(3 * i, 3 * i + 3)
    const endpoint = `${scheme}://127.0.0.1:${client}`
    const settings = {
      name: `m${i}`,
      'data-dir': join(directory, `m${i}`),
      logger: 'zap',
      'log-level': 'warn',
      'listen-client-urls': endpoint,
      'advertise-client-urls': endpoint,
      'listen-peer-urls': `http://127.0.0.1:${peer}`,
      'initial-advertise-peer-urls': `http://127.0.0.1:${peer}`,
      'initial-cluster': peers,
      'listen-metrics-urls': `http://127.0.0.1:${metrics}`,
      ...(tls && { 'cert-file': tls.cert, 'key-file': tls.key, 'trusted-ca-file': tls.ca, 'client-cert-auth': 'true' }),
      ...flags,
    }
    let log = ''
    const member: EtcdMember = {
      endpoint,
      directory: join(directory, `m${i}`),
      health: `http://127.0.0.1:${metrics}`,
      peerUrl: settings['listen-peer-urls'],
      child: undefined!,
      log: () => log,
      async start(changed = {}) {
        const args = Object.entries({ ...settings, ...changed }).map(([name, value]) => `--${name}=${value}`)
        const child = spawn(program!, args, { stdio: ['ignore', 'pipe', 'pipe'] })
        member.child = child
        for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk: Buffer) => (log = (log + chunk).slice(-50_000)))
        await until(`etcd serves ${endpoint}`, async () => {
          if (child.exitCode !== null) throw new Error(`etcd ended: ${log.slice(-2000)}`)
          return isHealthy(member.health)
        })
      },
      async stop(signal = 'SIGKILL') {
        const { child } = member
        if (child.exitCode !== null || child.signalCode !== null) return
        const ended = new Promise(resolve => child.once('exit', resolve))
        child.kill(signal)
        await ended
      },
    }
    return member
  })
  await Promise.all(members.map(member => member.start()))
  return {
    endpoints: members.map(member => member.endpoint),
    members,
    async close() {
      await Promise.all(members.map(member => member.stop()))
      // Not left until the exit: each member has reserved 128 MB for its log.
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

/** Waits until one of these members leads. An election takes 1 to 2 s, and as long again after each tie. */
export function leaderAmong(members: readonly EtcdMember[]): Promise<EtcdMember> {
  const leads = async ({ health }: EtcdMember) => /^etcd_server_is_leader 1$/m.test(await (await fetch(`${health}/metrics`)).text())
  return until('etcd has a leader', async () => members[(await Promise.all(members.map(leads))).indexOf(true)])
}

/** True if the member answers reads, which needs a leader. */
function isHealthy(address: string): Promise<boolean> {
  return new Promise(resolve => {
    get(`${address}/health`, { agent: false }, response => {
      response.resume()
      resolve(response.statusCode === 200)
    }).on('error', () => resolve(false))
  })
}
