/** `isthmus agent`: runs an agent until it is stopped. Flags override environment variables, which override configuration files. */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { dirname } from 'node:path'
import { reportReady } from '../../../process/successor.ts'
import { settingsOf, withSettingFlags } from './flags.ts'
import type { ConfigFormat } from '../../../../lib/text/document-format.ts'
import { collectTexts, parseConfigFormat, say, wholeNumber } from '../../../command.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { dataPlace } from '../../../../agent/config/data-place.ts'
import type { AgentConfig } from '../../../../agent/config/load.ts'
import { Host } from '../../up/host.ts'
import { ConfiguredWatches, readWatches } from './configured-watches.ts'
import type { CliContext } from '../../../context.ts'
import { PidFile } from '../../../process/pid-file.ts'
import { untilSignal } from '../../../process/running.ts'
import { ServiceManager } from '../../../process/service-manager.ts'

interface AgentFlags {
  dev?: boolean
  configFormat?: ConfigFormat
  hcl?: string[]
  nodeMeta?: Record<string, string>
  recursor?: string[]
  allowUnauthenticatedClients?: boolean
  httpPort?: number
  dnsPort?: number
  grpcPort?: number
  grpcTlsPort?: number
  pidFile?: string
  kubernetes?: string
  saveSnapshot?: string
  restoreSnapshot?: string
  withDeleted?: true
  [name: string]: unknown
}

/** Maximum time for closing all servers and the store. */
const endingMs = 30_000

/** Flags that set one configuration key, with the names that Consul uses. */
const textFlags: [flag: string, key: string, what: string][] = [
  ['--node <name>', 'node_name', 'name of this node; default: the host name'],
  ['--node-id <id>', 'node_id', 'id of this node; default: generated once and stored'],
  ['--datacenter <name>', 'datacenter', 'name of this cluster'],
  ['--data-dir <dir>', 'data_dir', 'directory for stored data; required without --dev'],
  ['--bind <ip>', 'bind_addr', 'listen address for peers and other agents'],
  ['--advertise <ip>', 'advertise_addr', 'address to advertise to other hosts'],
  [
    '--client <ip>',
    'client_addr',
    'listen address for HTTP and DNS; a non-loopback address requires default-deny ACLs or --allow-unauthenticated-clients',
  ],
  ['--domain <name>', 'domain', 'DNS domain'],
  ['--alt-domain <name>', 'alt_domain', 'a second domain for DNS'],
  ['--log-level <level>', 'log_level', 'trace, debug, info, warn or err'],
]

export function registerAgent(program: Command, context: CliContext): void {
  const command = program.command('agent').description("Run a cluster's agent")
  // Files and directories are in one list, because they are read in the order given.
  const paths: string[] = []
  const addPath = (path: string) => void paths.push(path)
  command
    .option('--dev', 'development mode: listen on loopback, and persist nothing')
    .option('--config-file <file>', 'configuration in HCL, JSON or YAML; repeatable, later files override earlier ones', addPath)
    .option('--config-dir <dir>', 'directory with configuration files, read in alphabetical order; repeatable', addPath)
    .option('--config-format <format>', 'format of files without a known extension: hcl, json or yaml', parseConfigFormat)
    .option('--hcl <text>', 'configuration as text, in HCL; repeatable', collectTexts)
    .option('--node-meta <key:value>', 'metadata of this node; repeatable', collectMeta)
    .option('--recursor <ip>', 'DNS server for names outside the mesh; repeatable', collectTexts)
    // --ui is accepted for compatibility with Consul's command lines.
    .option('--ui', 'serve the web UI at /ui/ of the HTTP API; on with --dev')
  for (const [flag, , what] of textFlags) command.option(flag, what)
  command
    .option('--http-port <port>', 'port of the HTTP API; -1 disables it, 0 picks a free port', portNumber)
    .option('--dns-port <port>', 'port of the DNS server', portNumber)
    .option('--grpc-port <port>', 'port for gRPC without TLS', portNumber)
    .option('--grpc-tls-port <port>', 'port for gRPC with TLS, for peers', portNumber)
    .option('--allow-unauthenticated-clients', 'allow HTTP and DNS on addresses other than loopback without ACLs')
    .option('--kubernetes <file>', 'run the sidecar injector and the Kubernetes controllers, with the settings of the Helm chart')
    .option('--pid-file <file>', 'write the process id to this file')
    .addOption(
      new Option('--save-snapshot <file>', 'save the data of this stopped server to a file, and exit').conflicts('restoreSnapshot'),
    )
    .option('--restore-snapshot <file>', 'replace the data of this stopped server with a snapshot, and exit')
    .option('--with-deleted', 'with --restore-snapshot: also restore the tokens, peerings and partitions that this cluster has deleted')
  withSettingFlags(command)
  command.action(async (flags: AgentFlags) => {
    const sources = {
      dev: flags.dev ?? false,
      files: paths,
      format: flags.configFormat,
      hcl: flags.hcl,
      env: context.env,
      flags: fragmentOf(command, flags),
    }
    if (flags.saveSnapshot !== undefined) return (await import('./offline-snapshot.ts')).saveSnapshot(sources, flags.saveSnapshot, context)
    if (flags.restoreSnapshot !== undefined)
      return (await import('./offline-snapshot.ts')).restoreSnapshot(sources, flags.restoreSnapshot, flags.withDeleted === true, context)
    // The agent is imported only here, so that other commands start faster.
    const { startAgent } = await import('../../../../agent/agent.ts')
    const extension =
      flags.kubernetes === undefined
        ? undefined
        : (await import('../../../../kubernetes/control-plane.ts')).kubernetesExtension(flags.kubernetes, context.env)
    const start = async (signal: AbortSignal) => {
      let watches: ConfiguredWatches | undefined
      const onConfig = (next: AgentConfig) => {
        readWatches(next.watches)
        watches?.apply(next.watches, agent.address)
      }
      const agent = await startAgent(sources, { onConfig, signal, extension, followedPath })
      const { config, logger } = agent
      // Write the pid file only after the agent has opened its data. A second agent on the same data then fails before it can replace the
      // first agent's pid file.
      const pidFile = new PidFile(flags.pidFile ?? (config.pidFile || undefined), logger)
      try {
        pidFile.write()
      } catch (error) {
        await agent.close()
        throw error
      }
      watches = new ConfiguredWatches(logger, context)
      watches.apply(config.watches, agent.address)
      const data = dataPlace(config)
      const rows: [string, string][] = [
        ['Node name', config.nodeName],
        ['Datacenter', config.datacenter],
        ['Role', config.join ? 'client' : 'server'],
        ['HTTP', agent.httpUrl === '' ? 'closed' : agent.httpUrl],
        ['HTTPS', agent.httpsUrl ?? 'closed'],
        ['DNS', agent.dnsPort === undefined ? 'closed' : `port ${agent.dnsPort}`],
        ['Peers', agent.grpcTlsPort === undefined ? 'closed' : `port ${agent.grpcTlsPort} (gRPC over TLS)`],
        ['Data', data ?? 'in memory (--dev)'],
      ]
      if (agent.isNewCluster && data !== undefined)
        rows.push(['Cluster', 'NEW: found no data there, and created a new CA and an empty catalog'])
      say(context, ['==> isthmus agent is running', ...rows.map(([name, value]) => `${name.padStart(14)}: ${value}`)].join('\n'))
      void agent.dnsProblem().then(problem => problem && say(context, `Warning: ${problem}`))
      const manager = new ServiceManager(process.env, { logger })
      const status = `agent ${config.nodeName} of ${config.datacenter} is ready`
      void manager.ready(status)
      reportReady(false)
      return {
        async stop(signal?: NodeJS.Signals) {
          void manager.stopping(endingMs)
          if (signal && (config.leavesOn as Partial<Record<string, boolean>>)[signal]) {
            agent.leave()
            await agent.left
          }
          await watches?.close()
          await agent.close()
          pidFile.remove()
        },
        left: agent.left,
        async reload() {
          void manager.reloading()
          const failed = await agent.reload().catch((error: unknown) => messageOf(error))
          if (failed !== undefined) logger.error({ error: failed }, 'reload failed: the configuration is invalid; keeping the current one')
          await manager.ready(failed === undefined ? status : `${status}; its last reload failed: ${failed}`)
        },
      }
    }
    await untilSignal(start, { isService: true })
  })
}

/** `up` can change the path without restarting the agent. Until its first run has succeeded, it applies the files itself. */
function followedPath({ dataDir = '' }: AgentConfig): string | undefined {
  const { apply, applied } = new Host(dirname(dataDir)).settings
  return applied && apply
}

/** The given flags as a configuration fragment. */
function fragmentOf(command: Command, flags: AgentFlags): Record<string, unknown> {
  const fragment = settingsOf(flags)
  for (const [flag, key] of textFlags) {
    const option = command.options.find(each => each.flags === flag)
    const value = option && flags[option.attributeName()]
    if (value !== undefined) fragment[key] = value
  }
  if (flags.nodeMeta) fragment['node_meta'] = flags.nodeMeta
  if (flags['ui']) fragment['ui_config'] = { ...(fragment['ui_config'] as object | undefined), enabled: true }
  if (flags.recursor) fragment['recursors'] = flags.recursor
  if (flags.allowUnauthenticatedClients) fragment['allow_unauthenticated_clients'] = true
  const ports = { http: flags.httpPort, dns: flags.dnsPort, grpc: flags.grpcPort, grpc_tls: flags.grpcTlsPort }
  const given = Object.entries(ports).filter(([, port]) => port !== undefined)
  if (given.length > 0) fragment['ports'] = { ...(fragment['ports'] as object | undefined), ...Object.fromEntries(given) }
  return fragment
}

function portNumber(text: string): number {
  return text === '-1' ? -1 : wholeNumber(text)
}

/** Parses a repeatable `KEY:VALUE` flag. */
function collectMeta(text: string, before: Record<string, string> = {}): Record<string, string> {
  const at = text.indexOf(':')
  if (at < 1) throw new InvalidArgumentError('write key:value.')
  return { ...before, [text.slice(0, at)]: text.slice(at + 1) }
}
