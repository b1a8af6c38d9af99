/** A host of `isthmus up`: the configuration files that are derived from its settings, and the client of its agent. */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { isIPv4 } from 'node:net'
import { relative } from 'node:path'
import { namedFormat } from '../../../agent/config/files.ts'
import { AgentClient } from '../../../api-client/client.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import { findOwnAgent } from '../../../lib/host/own-agents.ts'
import { hostPort, noAddress } from '../../../lib/net/address.ts'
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
import { HostDirectory, type Joined, type Role, roles } from './host-directory.ts'

export { type Digests, type Part, type Ports, type Role, roles, type Settings } from './host-directory.ts'

/** The accessors are the same on every first host, so that a restored backup has the tokens that the host looks for. */
export const accessors = { gateway: '15740005-0000-4000-8000-000000000001', sidecars: '15740005-0000-4000-8000-000000000002' } as const

export const hookFile = (hook: 'notify' | 'heartbeat') => `agent/${hook}-url`

export class Host extends HostDirectory {
  get accessors(): Joined['accessors'] {
    return this.settings.joined?.accessors ?? accessors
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

  get dnsHost(): string {
    return isIPv4(this.loopback) ? this.loopback : ipv4Loopback
  }

  /** Returns a client with the management token. It ignores the variables that may lead to another cluster. */
  client(httpAddr = this.agentUrl): AgentClient {
    const env = { SUDO_USER: process.env['SUDO_USER'] }
    return new AgentClient({ httpAddr, caFile: this.caFile, tokenFile: this.path('agent', 'management-token') }, { env })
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
      backupDir = joined || this.settings.keepsNoBackups ? undefined : this.ownBackups,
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

function asJson(value: object): string {
  return `${JSON.stringify(value, undefined, 2)}\n`
}
