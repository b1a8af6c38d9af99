/**
 * The data directory of `isthmus up`: the host's settings, and the command lines of its three processes, which are derived from them. It
 * stores no address that the operator has not given. The supervisor keeps this file loaded, so it must import little.
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync, rmSync, statSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { hostPort, isLoopbackHost, type HostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'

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
  /** The operator's directory for the daily backups. Default: `ownBackups`. */
  backupDir?: string | undefined
  keepsNoBackups?: true | undefined
  /** The connection limit of each sidecar, for each direction. */
  maxConnections?: number | undefined
  /** The absolute path of the file that the host follows. */
  apply?: string | undefined
  /** Set if the agent has the URL of that webhook, in its `hookFile`. */
  notify?: true | undefined
  heartbeat?: true | undefined
  /** Set with `--dns`. Without root or an external keeper, the host only answers queries at this port, and is not `isHostWide`. */
  dns?: { port: number; isHostWide: boolean } | undefined
  /** Digests of the invitations that `up` has accepted. */
  accepted: string[]
  /** Absent until `up` has succeeded. */
  applied?: Digests | undefined
}

/** Digests of the configuration that each process was started with, and of the installed program. */
export type Digests = Record<Role | 'program', string>

export interface Joined {
  cluster: string
  trustDomain: string
  /** The HTTPS API of the server that has admitted this host. */
  serverUrl: string
  /** The id of the join file that was used. */
  fileId: string
  accessors: Record<'gateway' | 'sidecars', string>
}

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

export class HostDirectory {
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

  get agentUrl(): string {
    return `https://${hostPort(this.loopback, this.ports.https)}`
  }

  /** The default directory of the daily backups. It is in the agent's directory, and so as protected as the keys. */
  get ownBackups(): string {
    return this.path('agent', 'backups')
  }

  get caFile(): string {
    return this.path('agent', 'ca.pem')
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
}

/** Overrides the umask, and the group permissions that Kubernetes adds to a volume at each mount. */
function setMode(path: string, mode: number): void {
  const { mode: present, uid } = statSync(path)
  if ((present & 0o777) === mode) return
  if (![0, uid].includes(process.getuid!()))
    throw new UserError(`${path} belongs to the user ${uid}. Run as that user, or change the owner of the data directory with chown -R.`)
  chmodSync(path, mode)
}
