/** Clusters of several servers, as real processes on hosts of this machine: etcd, isthmus with a store on etcd, and Consul. */
import { randomBytes } from 'node:crypto'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, until, type Answer, type Call } from '../support/processes.ts'
import { HostedProcess, type Host, type Program } from './hosts.ts'

/** The members of etcd. */
export interface Etcd {
  etcd: HostedProcess[]
  etcdPort: number
}

/** Of Consul, `etcd` is empty: its servers have the store. */
export interface Cluster extends Etcd {
  name: 'isthmus' | 'consul'
  servers: HostedProcess[]
  /** Port of the HTTP API of each server. */
  http: number
  /** The key with which other hosts join; empty for Consul. */
  encrypt: string
  /** Port at which agents of other hosts join. */
  nodePort: number
  token: string | undefined
  /** Starts one more server. */
  add(host: Host): HostedProcess
}

export interface ClusterOptions {
  /** One for each server. */
  hosts: Host[]
  /** For data and configuration. */
  directory: string
  /** Further settings of each server, such as its datacenter. */
  settings?: Record<string, unknown>
  /** For the requests of `ask`, if the settings turn ACLs on. */
  token?: string
}

export const etcdBin = process.env['ETCD_BIN'] ?? 'etcd'

/** Calls the API of a server. */
export function ask({ http, token }: Cluster, server: HostedProcess, path: string, options: Call = {}): Promise<Answer> {
  return call(http, path, { host: server.host.address, ...(token && { headers: { 'X-Consul-Token': token } }), ...options })
}

interface EtcdOptions extends ClusterOptions {
  /** Further arguments for each member. */
  etcdArgs?: string[]
  /** Changes how a program is started. */
  alter?: (program: Program) => Program
}

async function startEtcd({ hosts, directory, etcdArgs = [], alter = each => each }: EtcdOptions): Promise<Etcd> {
  const [etcdPort, peerPort] = (await freePorts(2)) as [number, number]
  const peerUrl = ({ address }: Host) => `http://${address}:${peerPort}`
  const cluster = hosts.map((host, i) => `etcd-${i + 1}=${peerUrl(host)}`).join(',')
  const etcd = hosts.map((host, i) => {
    const name = `etcd-${i + 1}`
    const url = `http://${host.address}:${etcdPort}`
    const own = ['--name', name, '--data-dir', join(directory, name), '--logger', 'zap', '--log-level', 'warn']
    const listen = ['--listen-client-urls', url, '--advertise-client-urls', url, '--listen-peer-urls', peerUrl(host)]
    const initial = ['--initial-advertise-peer-urls', peerUrl(host), '--initial-cluster', cluster, '--initial-cluster-token', directory]
    return new HostedProcess(alter({ name, kind: 'etcd', host, command: etcdBin, args: [...own, ...listen, ...initial, ...etcdArgs] }))
  })
  await until('etcd has a leader', async () => (await etcdLeader({ etcd, etcdPort })) !== undefined)
  return { etcd, etcdPort }
}

interface EtcdStatus {
  leader?: string
  header: { member_id: string }
}

export async function etcdLeader({ etcd, etcdPort }: Etcd): Promise<HostedProcess | undefined> {
  for (const member of etcd) {
    const options = { host: member.host.address, method: 'POST', body: {}, timeoutMs: 2000 }
    const answer = await call(etcdPort, '/v3/maintenance/status', options).catch(() => undefined)
    const status = answer?.json as EtcdStatus | undefined
    if (status?.leader !== undefined && status.leader === status.header.member_id) return member
  }
  return undefined
}

export interface IsthmusOptions extends EtcdOptions {
  /** Hosts of the members of etcd; those of the servers unless set. */
  etcdHosts?: Host[]
}

export async function startIsthmus(options: IsthmusOptions): Promise<Cluster> {
  const { hosts, etcdHosts = hosts, directory, settings, alter = each => each } = options
  const members = await startEtcd({ ...options, hosts: etcdHosts })
  const [http, dns, grpcTls, server] = (await freePorts(4)) as [number, number, number, number]
  const encrypt = randomBytes(32).toString('base64')
  const servers: HostedProcess[] = []
  let made = 0
  const add = (host: Host) => {
    made += 1
    const name = `server-${made}`
    const path = join(directory, `${name}.json`)
    const config = {
      server: true,
      node_name: name,
      data_dir: join(directory, name),
      bind_addr: host.address,
      advertise_addr: host.address,
      client_addr: host.address,
      allow_unauthenticated_clients: true,
      encrypt,
      ports: { http, dns, grpc_tls: grpcTls, server },
      store: { etcd: { endpoints: members.etcd.map(member => `http://${member.host.address}:${members.etcdPort}`), prefix: 'isthmus/' } },
      ...settings,
    }
    writeFileSync(path, JSON.stringify(config))
    const program = alter({ name, kind: 'server', host, command: process.execPath, args: [cliPath, 'agent', '--config-file', path] })
    servers.push(new HostedProcess(program))
    return servers.at(-1)!
  }
  hosts.forEach(add)
  const cluster: Cluster = { name: 'isthmus', servers, ...members, http, encrypt, nodePort: server, token: options.token, add }
  await allReady(cluster)
  return cluster
}

export async function startConsul(consulBin: string, { hosts, directory, settings, token }: ClusterOptions): Promise<Cluster> {
  mkdirSync(directory, { recursive: true })
  const [http, dns, grpcTls, server, serfLan, serfWan] = (await freePorts(6)) as [number, number, number, number, number, number]
  const servers: HostedProcess[] = []
  let made = 0
  const add = (host: Host) => {
    made += 1
    const { address } = host
    const name = `server-${made}`
    const path = join(directory, `${name}.json`)
    const config = {
      server: true,
      bootstrap_expect: hosts.length,
      node_name: name,
      data_dir: join(directory, name),
      bind_addr: address,
      advertise_addr: address,
      serf_lan: address,
      serf_wan: address,
      addresses: { http: address, https: address, dns: address, grpc: address, grpc_tls: address },
      ports: { http, https: -1, dns, grpc: -1, grpc_tls: grpcTls, server, serf_lan: serfLan, serf_wan: serfWan },
      retry_join: [...hosts, ...servers.map(each => each.host)].map(each => `${each.address}:${serfLan}`),
      retry_interval: '1s',
      // What its documentation advises for production.
      performance: { raft_multiplier: 1 },
      disable_update_check: true,
      ...settings,
    }
    writeFileSync(path, JSON.stringify(config))
    servers.push(new HostedProcess({ name, kind: 'server', host, command: consulBin, args: ['agent', '-config-file', path] }))
    return servers.at(-1)!
  }
  hosts.forEach(add)
  const cluster: Cluster = { name: 'consul', servers, etcd: [], etcdPort: 0, http, encrypt: '', nodePort: serfLan, token, add }
  await allReady(cluster)
  return cluster
}

/** Waits until each server answers default reads and takes writes. */
export async function allReady(cluster: Cluster): Promise<void> {
  for (const server of cluster.servers) {
    await until(`${cluster.name}: ${server.name} is ready`, async () => {
      if (server.hasEnded) return true
      return (
        (await ask(cluster, server, `/v1/kv/ready/${server.name}`, { method: 'PUT', body: 'yes', timeoutMs: 5000 })).text.trim() === 'true'
      )
    })
    if (server.hasEnded) throw new Error(`${cluster.name}: ${server.end}`)
  }
}

/** The server that leads; undefined during an election. */
export async function leaderOf(cluster: Cluster): Promise<HostedProcess | undefined> {
  for (const server of cluster.servers) {
    const answer = await ask(cluster, server, '/v1/status/leader', { timeoutMs: 2000 }).catch(() => undefined)
    const address = typeof answer?.json === 'string' ? answer.json.slice(0, answer.json.lastIndexOf(':')) : ''
    const leader = cluster.servers.find(each => each.host.address === address)
    if (leader) return leader
  }
  return undefined
}

export async function stopCluster({ servers, etcd }: Cluster): Promise<void> {
  await Promise.all(servers.map(each => each.stop()))
  await Promise.all(etcd.map(each => each.stop()))
}
