/**
 * The data directory of `isthmus up`: the host's settings, and the files and command lines of its three processes, which are derived from
 * them. It stores no address that the operator has not given.
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync, rmSync, statSync } from 'node:fs'
import { isIPv4 } from 'node:net'
import { dirname, join, resolve, relative } from 'node:path'
import { namedFormat } from '../../../agent/config/files.ts'
import { AgentClient } from '../../../api-client/client.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import { findOwnAgent } from '../../../lib/host/own-agents.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { hostPort, isLoopbackHost, noAddress, type HostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import {
  dnsAddressMeta,
  hostWideMeta,
  sidecarsTokenMeta,
  wanBindKey,
  wanBindPortKey,
  followsFileMeta,
  maxConnectionsMeta,
  notifiesMeta,
} from '../../../mesh/catalog/single-host.ts'

/** In the order of starting. */
export const roles = ['agent', 'gateway', 'sidecars'] as const
export type Role = (typeof roles)[number]
/** The roles, and the root process of `--dns`. */
export type Part = Role | 'dns'

export interface Settings {
  name: string
  /** The address that partners dial, and the local address on which that port listens. */
  public?: (HostPort & { bind: string }) | undefined
  bind: string
  /** Set on a host that has joined the cluster of another, and so runs a client agent. `name` is then that of its node. */
  joined?: Joined | undefined
  /** The address on which the gateway listens for partners, if something forwards the public address to it. */
  listen?: HostPort | undefined
  /** The internal ports that differ from the defaults, because those were taken. */
  ports?: Partial<Ports> | undefined
  /** The address of the Prometheus target. */
  metrics?: HostPort | undefined
  backupDir?: string | undefined
  /** The connection limit of each sidecar, for each direction. */
  maxConnections?: number | undefined
  /** The absolute path of the file that the host follows. */
  apply?: string | undefined
  /** Set if the agent has the URL of that webhook, in its `hookFile`. */
  notify?: true | undefined
  heartbeat?: true | undefined
  /** Set with `--dns`. Without root, the host only answers queries at this port, and is not `isHostWide`. */
  dns?: { port: number; isHostWide: boolean } | undefined
  /** Digests of the invitations that `up` has accepted. */
  accepted: string[]
  /** Absent until `up` has succeeded. */
  applied?: Digests | undefined
}

/** Digests of the configuration that each process was started with, and of the installed program. */
export type Digests = Record<Role | 'program', string>

interface Joined {
  cluster: string
  trustDomain: string
  /** The HTTPS API of the server that has admitted this host. */
  serverUrl: string
  /** The id of the join file that was used. */
  fileId: string
  accessors: Record<keyof typeof accessors, string>
}

/** The accessors are the same on every first host, so that a restored backup has the tokens that the host looks for. */
export const accessors = { gateway: '15740005-0000-4000-8000-000000000001', sidecars: '15740005-0000-4000-8000-000000000002' } as const

export const hookFile = (hook: 'notify' | 'heartbeat') => `agent/${hook}-url`

const defaultPorts = { server: 8300, https: 8501, grpc_tls: 8503, gateway: 8504 }
export type Ports = typeof defaultPorts
/** Everything that `up` creates in the directory. `host.json` is removed last, so that an interrupted purge can be repeated. */
const entries = [
  ...roles,
  'agent.d',
  'gateway.json',
  'gateway.token',
  'sidecars.token',
  'environment',
  'authorities',
  'control',
  'supervisor',
  'supervisor.paths',
  'purge',
  'host.json',
]

export class Host {
  readonly directory: string
  settings: Settings = { name: '', bind: ipv4Loopback, accepted: [] }

  constructor(directory: string) {
    this.directory = resolve(directory)
    this.load()
  }

  load(): void {
    if (this.exists) this.settings = JSON.parse(this.read('host.json')) as Settings
  }

  get ports(): Ports {
    return { ...defaultPorts, ...this.settings.ports }
  }

  get accessors(): Joined['accessors'] {
    return this.settings.joined?.accessors ?? accessors
  }

  get exists(): boolean {
    return existsSync(this.path('host.json'))
  }

  path(...names: string[]): string {
    return join(this.directory, ...names)
  }

  /** Returns an empty string if the file is missing. */
  read(name: string): string {
    return existsSync(this.path(name)) ? readFileSync(this.path(name), 'utf8') : ''
  }

  write(name: string, text: string, mode: number): void {
    const path = this.path(name)
    if (!existsSync(dirname(path))) this.makeDirectory(dirname(name), 0o755)
    if (this.read(name) !== text || !existsSync(path)) replaceFile(path, text, mode)
    setMode(path, mode)
  }

  makeDirectory(name: string, mode: number): void {
    mkdirSync(this.directory, { recursive: true })
    mkdirSync(this.path(name), { recursive: true, mode })
    setMode(this.path(name), mode)
  }

  /** Throws if `remove` would delete files that `up` has not created, or if the directory is that of another agent. */
  refuseForeignFiles(): void {
    // A first start takes the lock before it writes the settings.
    const isLock = (name: string) => name === 'control' && readdirSync(this.path(name)).every(each => /^isthmus\.|^socket$/.test(each))
    const found = this.exists ? undefined : [...entries, 'management-token'].find(name => existsSync(this.path(name)) && !isLock(name))
    if (found) throw new UserError(`${this.path(found)} exists, and "isthmus up" has not created it. Choose another --data-dir.`)
  }

  /** Whether `remove` would delete this absolute path. */
  owns(path: string): boolean {
    return path === this.directory || entries.some(name => `${path}/`.startsWith(`${this.path(name)}/`))
  }

  save(): void {
    try {
      this.write('host.json', asJson(this.settings), 0o644)
    } catch (error) {
      // A host must start on a full disk. Outdated digests only make the next `up` restart a process again.
      const isSame = this.exists && isSameJson(this.settings, JSON.parse(this.read('host.json')), new Set(['applied']))
      if (!isDiskFull(error) || !isSame) throw error
    }
    this.write('agent.d/00-up.json', this.configuration('agent'), 0o644)
    this.write('gateway.json', this.configuration('gateway'), 0o644)
    for (const role of roles) this.makeDirectory(role, 0o700)
    for (const name of ['gateway.token', 'sidecars.token']) this.write(name, this.read(name), 0o600)
  }

  remove(): void {
    for (const name of entries) rmSync(this.path(name), { recursive: true, force: true })
    try {
      rmdirSync(this.directory)
    } catch {
      // The directory has other files, or is a mount point.
    }
  }

  /** A loopback address for `bind` replaces 127.0.0.1, so that one machine can run several hosts. A client agent's certificate lacks it. */
  get loopback(): string {
    return isLoopbackHost(this.settings.bind) && !this.settings.joined ? this.settings.bind : ipv4Loopback
  }

  get dnsHost(): string {
    return isIPv4(this.loopback) ? this.loopback : ipv4Loopback
  }

  get agentUrl(): string {
    return `https://${hostPort(this.loopback, this.ports.https)}`
  }

  get caFile(): string {
    return this.path('agent', 'ca.pem')
  }

  /** Returns a client with the management token. It ignores the variables that may lead to another cluster. */
  client(httpAddr = this.agentUrl): AgentClient {
    const env = { SUDO_USER: process.env['SUDO_USER'] }
    return new AgentClient({ httpAddr, caFile: this.caFile, tokenFile: this.path('agent', 'management-token') }, { env })
  }

  /** The fixed addresses on which a process listens, with the flag that moves each. */
  listeners(role: Role): (HostPort & { flag: string })[] {
    const { bind: host, public: wan, listen, metrics } = this.settings
    const { gateway: gatewayPort, ...ports } = this.ports
    const own = { agent: Object.values(ports), gateway: [gatewayPort], sidecars: [] }[role].map(port => ({ host, port, flag: '--bind' }))
    if (role === 'agent' && metrics) own.push({ ...metrics, flag: '--metrics' })
    return role === 'gateway' && wan
      ? [...own, listen ? { ...listen, flag: '--listen' } : { host: wan.bind, port: wan.port, flag: '--public' }]
      : own
  }

  /** Returns 0 unless the process has started. A pid file may be left from before a crash. */
  pid(role: Role): number {
    return Number(this.read(join(role, 'pid')))
  }

  arguments(role: Role): string[] {
    const pidFile = ['--pid-file', this.path(role, 'pid')]
    if (role === 'agent') return ['agent', '--config-dir', this.path('agent.d'), '--data-dir', this.path(role), ...pidFile]
    const command = role === 'gateway' ? ['gateway', '--service', this.path('gateway.json')] : ['sidecar', '--all']
    // A client agent caches the rules too, and only it knows whether a server is reachable.
    if (this.settings.joined) command.push('--no-cached-plan')
    return [...command, '--token-file', this.path(`${role}.token`), '--cache-dir', this.path(role), ...pidFile]
  }

  /** Returns the paths of the operator's own files in agent.d. */
  ownFiles(): string[] {
    const names = existsSync(this.path('agent.d')) ? readdirSync(this.path('agent.d')).sort() : []
    const own = names.filter(name => namedFormat(name) && name !== '00-up.json').map(name => this.path('agent.d', name))
    return own.filter(path => statSync(path, { throwIfNoEntry: false })?.isFile())
  }

  /** Returns the names and contents of these files. */
  ownConfiguration(): string {
    return this.ownFiles()
      .map(path => relative(this.directory, path) + readFileSync(path, 'utf8'))
      .join('')
  }

  configuration(role: Role): string {
    const { gateway: gatewayPort, ...ports } = this.ports
    const {
      name,
      joined,
      bind,
      listen,
      metrics,
      backupDir,
      maxConnections,
      apply,
      dns,
      public: wan = { host: noAddress, port: gatewayPort, bind },
    } = this.settings
    const agent = {
      secure: true,
      datacenter: joined?.cluster ?? name,
      node_name: name,
      node_meta: {
        [sidecarsTokenMeta]: this.accessors.sidecars,
        [followsFileMeta]: apply && 'true',
        [dnsAddressMeta]: dns && hostPort(this.dnsHost, dns.port),
        [maxConnectionsMeta]: maxConnections?.toString(),
        [notifiesMeta]: this.settings.notify && 'true',
        [hostWideMeta]: dns?.isHostWide ? 'true' : undefined,
      },
      bind_addr: bind,
      client_addr: [...new Set([this.loopback, bind])].join(' '),
      ports: { ...ports, dns: -1 },
      ui_config: { enabled: true },
      telemetry: metrics && { host_metrics_address: hostPort(metrics.host, metrics.port) },
      backup_dir: backupDir,
      notify_url_file: this.settings.notify && this.path(hookFile('notify')),
      heartbeat_url_file: this.settings.heartbeat && this.path(hookFile('heartbeat')),
      ...(joined && {
        server: false,
        client_addr: this.loopback,
        ports: { https: ports.https, grpc_tls: -1, dns: -1 },
        join_token: `@${this.path('agent', 'join-token')}`,
        retry_max: 3,
        retry_interval: '1s',
      }),
    }
    const service = {
      kind: 'mesh-gateway',
      name: 'mesh-gateway',
      address: bind,
      port: gatewayPort,
      tagged_addresses: { wan: { address: wan.host, port: wan.port } },
      proxy: { config: { [wanBindKey]: listen?.host ?? wan.bind, [wanBindPortKey]: listen?.port } },
      check: { name: 'Mesh Gateway Listening', tcp: hostPort(bind, gatewayPort), interval: '2s' },
    }
    return asJson({ agent, gateway: { service }, sidecars: {} }[role])
  }
}

/** Returns the host of `up` on this machine whose agent the client talks to. */
export function hostOfClient(client: AgentClient, { env }: { env: NodeJS.ProcessEnv }): Host | undefined {
  const directory = findOwnAgent(env['HOME'], client.address)?.hostDirectory
  return directory === undefined ? undefined : new Host(directory)
}

/** Overrides the umask, and the group permissions that Kubernetes adds to a volume at each mount. */
function setMode(path: string, mode: number): void {
  const { mode: present, uid } = statSync(path)
  if ((present & 0o777) === mode) return
  if (![0, uid].includes(process.getuid!()))
    throw new UserError(`${path} belongs to the user ${uid}. Run as that user, or change the owner of the data directory with chown -R.`)
  chmodSync(path, mode)
}

function asJson(value: object): string {
  return `${JSON.stringify(value, undefined, 2)}\n`
}
