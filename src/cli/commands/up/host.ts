/**
 * The data directory of `isthmus up`: the host's settings, and the files and command lines of its three processes, which are derived from
 * them. It stores no address that the operator has not given.
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync, rmSync, statSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { namedFormat } from '../../../agent/config/files.ts'
import { AgentClient } from '../../../api-client/client.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { hostPort, isLoopbackHost, noAddress, type HostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { sidecarsTokenMeta, wanBindKey } from '../../../mesh/catalog/single-host.ts'

/** In the order of starting. */
export const roles = ['agent', 'gateway', 'sidecars'] as const
export type Role = (typeof roles)[number]

export interface Settings {
  name: string
  /** The address that partners dial, and the local address on which that port listens. */
  public?: (HostPort & { bind: string }) | undefined
  bind: string
  /** The address of the Prometheus target. */
  metrics?: HostPort | undefined
  backupDir?: string | undefined
  /** Digests of the invitations that `up` has accepted. */
  accepted: string[]
  /** Digests of the configuration that each process was started with, and of the installed program. Absent until `up` has succeeded. */
  applied?: Record<Role | 'program', string> | undefined
}

/** Runs the processes of a host. Each promise resolves once its effect is complete. */
export interface Runner {
  /** Returns a text that changes whenever the way of starting the process does. */
  definition(role: Role): string
  install(): void
  isRunning(role: Role): boolean
  /** Starts the process, after stopping it if it runs. */
  restart(role: Role): Promise<void>
  beginHotRestart(role: Role): void
  stop(): Promise<void>
  uninstall(): void
}

/** The accessors are the same on every host, so that a restored backup has the tokens that the host looks for. */
export const accessors = { gateway: '15740005-0000-4000-8000-000000000001', sidecars: '15740005-0000-4000-8000-000000000002' } as const

const ports = { server: 8300, https: 8501, grpc_tls: 8503 }
const gatewayPort = 8504
/** Everything that `up` creates in the directory. `host.json` is removed last, so that an interrupted purge can be repeated. */
const entries = [...roles, 'agent.d', 'gateway.json', 'gateway.token', 'sidecars.token', 'environment', 'supervisor', 'purge', 'host.json']

export class Host {
  readonly directory: string
  settings: Settings = { name: '', bind: ipv4Loopback, accepted: [] }

  constructor(directory: string) {
    this.directory = resolve(directory)
    if (this.exists) this.settings = JSON.parse(this.read('host.json')) as Settings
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
    if (this.read(name) === text && existsSync(this.path(name))) return
    if (mkdirSync(dirname(this.path(name)), { recursive: true })) chmodSync(dirname(this.path(name)), 0o755)
    replaceFile(this.path(name), text, mode)
    chmodSync(this.path(name), mode)
  }

  /** Throws if `remove` would delete files that `up` has not created, or if the directory is that of another agent. */
  refuseForeignFiles(): void {
    const found = this.exists ? undefined : [...entries, 'management-token'].find(name => existsSync(this.path(name)))
    if (found) throw new UserError(`${this.path(found)} exists, and "isthmus up" has not created it. Choose another --data-dir.`)
  }

  /** Whether `remove` would delete this absolute path. */
  owns(path: string): boolean {
    return path === this.directory || entries.some(name => `${path}/`.startsWith(`${this.path(name)}/`))
  }

  save(): void {
    this.write('host.json', asJson(this.settings), 0o644)
    this.write('agent.d/00-up.json', this.configuration('agent'), 0o644)
    this.write('gateway.json', this.configuration('gateway'), 0o644)
    for (const role of roles) mkdirSync(this.path(role), { recursive: true, mode: 0o700 })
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

  /** A loopback address for `bind` replaces 127.0.0.1, so that one machine can run several hosts. */
  get loopback(): string {
    return isLoopbackHost(this.settings.bind) ? this.settings.bind : ipv4Loopback
  }

  get agentUrl(): string {
    return `https://${hostPort(this.loopback, ports.https)}`
  }

  get caFile(): string {
    return this.path('agent', 'ca.pem')
  }

  /** Returns a client with the management token. It ignores the user's variables, which may lead to another cluster. */
  client(): AgentClient {
    return new AgentClient({ httpAddr: this.agentUrl, caFile: this.caFile, tokenFile: this.path('agent', 'management-token') }, { env: {} })
  }

  /** The fixed addresses on which a process listens, with the flag that moves each. */
  listeners(role: Role): (HostPort & { flag: string })[] {
    const { bind: host, public: wan, metrics } = this.settings
    const own = { agent: Object.values(ports), gateway: [gatewayPort], sidecars: [] }[role].map(port => ({ host, port, flag: '--bind' }))
    if (role === 'agent' && metrics) own.push({ ...metrics, flag: '--metrics' })
    return role === 'gateway' && wan ? [...own, { host: wan.bind, port: wan.port, flag: '--public' }] : own
  }

  /** Returns 0 unless the process has started. A pid file may be left from before a crash. */
  pid(role: Role): number {
    return Number(this.read(join(role, 'pid')))
  }

  arguments(role: Role): string[] {
    const pidFile = ['--pid-file', this.path(role, 'pid')]
    if (role === 'agent') return ['agent', '--config-dir', this.path('agent.d'), '--data-dir', this.path(role), ...pidFile]
    const command = role === 'gateway' ? ['gateway', '--service', this.path('gateway.json')] : ['sidecar', '--all']
    return [...command, '--token-file', this.path(`${role}.token`), '--cache-dir', this.path(role), ...pidFile]
  }

  /** Returns the names and contents of the operator's own files in agent.d. */
  ownConfiguration(): string {
    const names = existsSync(this.path('agent.d')) ? readdirSync(this.path('agent.d')).sort() : []
    const own = names.filter(name => namedFormat(name) && name !== '00-up.json').map(name => join('agent.d', name))
    return own.map(name => (statSync(this.path(name), { throwIfNoEntry: false })?.isFile() ? name + this.read(name) : '')).join('')
  }

  configuration(role: Role): string {
    const { name, bind, metrics, backupDir, public: wan = { host: noAddress, port: gatewayPort, bind } } = this.settings
    const agent = {
      secure: true,
      datacenter: name,
      node_name: name,
      node_meta: { [sidecarsTokenMeta]: accessors.sidecars },
      bind_addr: bind,
      client_addr: [...new Set([this.loopback, bind])].join(' '),
      ports: { ...ports, dns: -1 },
      ui_config: { enabled: true },
      telemetry: metrics && { host_metrics_address: hostPort(metrics.host, metrics.port) },
      backup_dir: backupDir,
    }
    const service = {
      kind: 'mesh-gateway',
      name: 'mesh-gateway',
      address: bind,
      port: gatewayPort,
      tagged_addresses: { wan: { address: wan.host, port: wan.port } },
      proxy: { config: { [wanBindKey]: wan.bind } },
      check: { name: 'Mesh Gateway Listening', tcp: hostPort(bind, gatewayPort), interval: '2s' },
    }
    return asJson({ agent, gateway: { service }, sidecars: {} }[role])
  }
}

function asJson(value: object): string {
  return `${JSON.stringify(value, undefined, 2)}\n`
}
