/**
 * `isthmus dev --servers 3`: runs one cluster of several server processes, with a real etcd as their store. A killed server restarts after
 * a delay, so that the user can watch the others continue. All files are in a temporary directory.
 */
import { randomBytes, randomUUID } from 'node:crypto'
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { UserError } from '../../../lib/user-error.ts'
import type { ResponseOf } from '../../../wire/api/api.ts'
import { Child } from '../../process/child.ts'
import type { CliContext } from '../../context.ts'
import { freePort } from './clusters.ts'

export interface DevServer {
  name: string
  /** The address of the server's HTTP API, as `127.0.0.1:PORT`. */
  address: string
  /** Undefined while the server is not running. */
  pid: number | undefined
}

export interface DevServers {
  servers: readonly DevServer[]
  directory: string
  /** The name of the server that leads; undefined during an election. */
  leader(): Promise<string | undefined>
  close(): Promise<void>
}

/** A server that ended is started again after this time. */
export const awayMs = 15_000
const startMs = 60_000

export async function startDevServers(count: number, context: CliContext, say: (line: string) => void): Promise<DevServers> {
  const directory = mkdtempSync(join(tmpdir(), 'isthmus-dev-'))
  const children = new Set<Child>()
  let closed = false
  const close = async () => {
    closed = true
    await Promise.all([...children].map(child => child.stop()))
    rmSync(directory, { recursive: true, force: true })
  }
  /** Starts a program, with its output appended to NAME.log. */
  const run = (name: string, args: readonly string[]): Child => {
    const output = openSync(join(directory, `${name}.log`), 'a')
    try {
      const child = new Child(args, { shell: false, env: {}, stdin: 'ignore', output }, context)
      children.add(child)
      child.guard()
      void child.exited.then(() => children.delete(child))
      return child
    } finally {
      closeSync(output)
    }
  }
  try {
    const endpoint = await startEtcd(directory, run)
    const encrypt = randomBytes(32).toString('base64')
    const shared = { directory, endpoint, encrypt }
    let isUp = false
    const start = (server: DevServer) => {
      const config = join(directory, `${server.name}.hcl`)
      const child = run(server.name, [process.execPath, process.argv[1]!, 'agent', '--config-file', config])
      server.pid = child.pid
      void child.exited.then(async () => {
        server.pid = undefined
        if (closed || !isUp) return
        say(`${server.name} has exited, and restarts in ${awayMs / 1000} s`)
        await delay(awayMs, undefined, { ref: false })
        if (closed) return
        start(server)
        say(`${server.name} is back, with process ${server.pid}`)
      })
    }
    // Another program, even another agent, may bind a chosen port before the server starts. So check the node ID in the response, and retry
    // once with other ports.
    const launch = async (i: number, isRetry = false): Promise<DevServer> => {
      const nodeId = nodeIds[i]!
      const server = await configure(`server-${i + 1}`, nodeId, port => freePort(isRetry ? 0 : port + 10 * i), shared)
      const isRunning = () => server.pid !== undefined
      const answers = async () => (await nodeIdAt(server.address)) === nodeId && (await leaderSeenBy(server.address)) !== undefined
      if (closed) return server
      start(server)
      try {
        await ready(join(directory, `${server.name}.log`), isRunning, answers)
        return server
      } catch (error) {
        if (isRetry || isRunning()) throw error
        return launch(i, true)
      }
    }
    const nodeIds = Array.from({ length: count }, () => randomUUID())
    const servers = await Promise.all(nodeIds.map((_, i) => launch(i)))
    isUp = true
    const leader = async () => {
      const answers = await Promise.all(servers.map(({ address }) => leaderSeenBy(address)))
      return answers.find(each => each !== undefined)
    }
    return { servers, directory, leader, close }
  } catch (error) {
    await close()
    throw error
  }
}

/** Writes the configuration file of a server. `choose` returns a free port for a default port. */
async function configure(
  name: string,
  nodeId: string,
  choose: (port: number) => Promise<number>,
  { directory, endpoint, encrypt }: { directory: string; endpoint: string; encrypt: string },
): Promise<DevServer> {
  const [http, dns, grpcTls, nodes, sidecars] = await Promise.all([8500, 8600, 8503, 8300, 21_000].map(choose))
  const text = `server    = true
secure    = false
node_name = "${name}"
node_id   = "${nodeId}"
data_dir  = "${join(directory, name)}"
bind_addr = "127.0.0.1"
encrypt   = "${encrypt}"

ports {
  http             = ${http}
  dns              = ${dns}
  grpc_tls         = ${grpcTls}
  server           = ${nodes}
  sidecar_min_port = ${sidecars}
  sidecar_max_port = ${Math.min(65_535, sidecars! + 255)}
}
store { etcd { endpoints = ["${endpoint}"] } }
`
  writeFileSync(join(directory, `${name}.hcl`), text, { mode: 0o600 })
  return { name, address: `127.0.0.1:${http}`, pid: undefined }
}

async function startEtcd(directory: string, run: (name: string, args: readonly string[]) => Child): Promise<string> {
  const [client, peer] = [await freePort(0), await freePort(0)]
  const [endpoint, peerUrl] = [`http://127.0.0.1:${client}`, `http://127.0.0.1:${peer}`]
  const flags = {
    'data-dir': join(directory, 'etcd'),
    'listen-client-urls': endpoint,
    'advertise-client-urls': endpoint,
    'listen-peer-urls': peerUrl,
    'initial-advertise-peer-urls': peerUrl,
    'initial-cluster': `default=${peerUrl}`,
  }
  const child = run('etcd', ['etcd', ...Object.entries(flags).map(([name, value]) => `--${name}=${value}`)])
  if (child.pid === undefined) {
    const packages = 'etcd-server (Debian, Ubuntu) or etcd (Fedora, Homebrew)'
    throw new UserError(`several servers share a store in etcd, and there is no etcd in the PATH; install the package ${packages}`)
  }
  let isRunning = true
  void child.exited.then(() => (isRunning = false))
  await ready(
    join(directory, 'etcd.log'),
    () => isRunning,
    async () => (await fetch(`${endpoint}/health`)).ok,
  )
  return endpoint
}

/** Waits until a program responds. Throws with the end of its log if it exits or takes too long. */
async function ready(log: string, isRunning: () => boolean, answers: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + startMs
  while (!(await answers().catch(() => false))) {
    if (isRunning() && Date.now() < end) await delay(50)
    else throw new UserError(`${basename(log, '.log')} did not start:\n${readFileSync(log, 'utf8').slice(-2000)}`)
  }
}

async function nodeIdAt(address: string): Promise<string> {
  const response = await fetch(`http://${address}/v1/agent/self`, { signal: AbortSignal.timeout(1000) })
  return ((await response.json()) as ResponseOf<'GET', '/v1/agent/self'>).Config.NodeID
}

/** The name of the leader, as one server sees it. */
async function leaderSeenBy(address: string): Promise<string | undefined> {
  try {
    const response = await fetch(`http://${address}/v1/operator/raft/configuration`, { signal: AbortSignal.timeout(1000) })
    const { Servers: servers } = (await response.json()) as ResponseOf<'GET', '/v1/operator/raft/configuration'>
    return servers.find(each => each.Leader)?.Node
  } catch {
    return undefined
  }
}
