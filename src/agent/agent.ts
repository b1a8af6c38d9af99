/**
 * Starts an agent: loads its configuration, lets server-agent.ts or client-agent.ts create its components, and starts its listeners. Only
 * the module for the agent's role is imported.
 */
import type { AgentAddress } from '../lib/net/agent-address.ts'
import type { Clock } from '../lib/clock.ts'
import { Closing } from '../lib/closing.ts'
import { ipv4Loopback } from '../lib/dial/loopback.ts'
import { MeshError, messageOf } from '../lib/errors.ts'
import { logLevel, type Logger } from '../lib/log.ts'
import { followsFileMeta } from '../mesh/catalog/single-host.ts'
import { openAgentLog } from './wiring/telemetry/agent-log.ts'
import { ownApi } from './operations/apply/own-api.ts'
import { dnsProblem } from './operations/diagnostics/dns-problem.ts'
import type { ClientOptions } from './client-agent.ts'
import { checkConsulData } from './config/consul-data.ts'
import type { JoinSettings } from './config/join-settings.ts'
import { loadConfig, type AgentConfig, type ConfigSources } from './config/load.ts'
import { watchConfigFiles } from './config/watch-files.ts'
import { type ServerParts, isServer, type LocalParts } from './apis/http/parts.ts'
import { startListeners, type ListenerOptions, type Listeners } from './wiring/listeners/listeners.ts'
import type { NodeAccess } from './mesh/members/node-access.ts'
import { joinedHostToken, openOwnAccess } from './wiring/self/own-access.ts'
import { loadTlsFiles } from './apis/tls/tls-files.ts'
import { startTelemetry } from './wiring/telemetry/statsd-sinks.ts'
import type { PeriodicTask } from './lib/periodic-task.ts'

export interface AgentOptions {
  logger?: Logger
  clock?: Clock
  /** Called with the configuration before the agent starts and on each reload. If it throws, the start or the reload fails. */
  onConfig?: (config: AgentConfig) => void
  /** Aborts a start that waits for other hosts, as when a client agent retries joining until a server responds. */
  signal?: AbortSignal
  /** Returns the path that a host of `isthmus up --apply` follows at the moment. This is not a stable API. */
  followedPath?: (config: AgentConfig) => string | undefined
  /** Platform integration for a server. This is not a stable API. */
  extension?: ServerExtension
}

/** Integrates a server with its platform, such as Kubernetes. */
export interface ServerExtension {
  /** Further names in the certificate of the HTTPS listener. */
  dnsNames: readonly string[]
  /** Called before the listeners start. */
  start(parts: ServerParts, logger: Logger, closing: Closing): Promise<void>
}

/** A running agent. Ports are the ones in use; undefined if that server is disabled. */
export interface Agent {
  readonly config: AgentConfig
  readonly logger: Logger
  /** `http://host:port`, or `unix:///path`. */
  readonly httpUrl: string
  /** `https://host:port`; undefined if HTTPS is not served. */
  readonly httpsUrl: string | undefined
  /** The address and credentials with which this user's proxies and other local clients reach the agent. */
  readonly address: AgentAddress
  readonly dnsPort: number | undefined
  readonly grpcTlsPort: number | undefined
  /** Whether this start found no data, and created a cluster with a new CA. */
  readonly isNewCluster: boolean
  /** Resolves when a client has asked the agent to leave. The program that started it must then close it. */
  readonly left: Promise<void>
  /** Says why DNS can find no service, and what to do. A client agent may first wait for a server. */
  dnsProblem(): Promise<string | undefined>
  /** Reads the configuration again and applies what can change at run time. If it is invalid, this fails and changes nothing. */
  reload(): Promise<void>
  /** Removes a client agent's node from its cluster, then resolves `left`. */
  leave(): void
  close(): Promise<void>
}

/** Reads the configuration, opens the store and starts all servers. Fails with a MeshError that says what to change. */
export async function startAgent(sources: ConfigSources, options: AgentOptions = {}): Promise<Agent> {
  // A server replaces this once it has read from its store whether the cluster is secure.
  let config = loadConfig(sources)
  const { extension } = options
  if (extension && config.join) throw new MeshError('invalid', '--kubernetes needs a server; set server = true')
  const consulData = checkConsulData(config.dataDir, config.join ? 'client' : 'server')
  options.onConfig?.(config)
  const log = options.logger ? undefined : openAgentLog(config)
  const logger = options.logger ?? log!.logger
  warnOf(config, logger)
  if (consulData !== undefined) logger.warn(consulData)
  const closing = new Closing()
  // The log is registered first, so that it is closed last: other components log while they close.
  if (log) closing.keep(log)
  let listeners: Listeners | undefined
  const reread = async () => {
    log?.reopen()
    const given = loadConfig(sources)
    const next = config.secure && given.secure === undefined && !given.join ? given.asSecure() : given
    // Validate the TLS files first, so that unusable ones fail the reload before anything has changed.
    if (config.listeners.https) loadTlsFiles(next.tls.https)
    options.onConfig?.(next)
    await listeners?.reload(next)
    warnOf(next, logger)
    // This applies only to the agent's own logger. A logger that was passed in keeps its level.
    log?.tap.setLevel(logLevel(next.logLevel) ?? logger.level)
    return next
  }
  const context = { ...options, logger, logs: log?.tap, reread, closing }
  try {
    const opened = config.join
      ? await openClient(config, config.join, context)
      : await (await import('./server-agent.ts')).openServer(config, context)
    const { parts, ca, left, grpcTlsPort, isNewCluster = false } = opened
    config = opened.config
    if (isServer(parts)) await extension?.start(parts, logger, closing)
    listeners = await startListeners(config, { ...opened, logger, dnsNames: extension?.dnsNames, clock: options.clock }, closing)
    const { api, dnsPort } = listeners
    const { httpUrl, httpsUrl } = api
    await opened.serveNodes?.(api.serve)
    startTelemetry(config.telemetry, parts, logger, closing)
    const managementToken = parts.acl.settings.tokens.initialManagement
    const address = openOwnAccess(config, { ca, api, managementToken, logger, home: sources.env?.['HOME'] }, closing)
    const { datacenter, nodeName: node } = parts.config
    const facts = { datacenter, node, http: httpUrl, https: httpsUrl, dns: dnsPort, grpcTls: grpcTlsPort, trustDomain: ca.trustDomain }
    logger.info(facts, 'agent is up')
    if (config.autoReloadConfig) closing.keep(reloadOnChange(sources, parts, logger))
    if (options.followedPath && config.nodeMeta[followsFileMeta]) {
      const [{ FileFollower }, token] = [
        await import('./operations/apply/follow-files.ts'),
        joinedHostToken(config) ?? managementToken ?? '',
      ]
      const own = ownApi(api.serve, { token, origin: { kind: 'loopback', address: ipv4Loopback } })
      closing.keep(new FileFollower({ api: own, node, path: () => options.followedPath!(config), logger }))
    }
    return {
      // A client agent learns the datacenter when it joins.
      config: { ...config, datacenter },
      logger,
      httpUrl,
      httpsUrl,
      address,
      dnsPort,
      grpcTlsPort,
      isNewCluster,
      dnsProblem: () => dnsProblem(parts).then(problem => problem && `${problem.Text} ${problem.Advice}`),
      left,
      async reload() {
        await parts.lifecycle.reload()
      },
      leave: () => parts.lifecycle.leave({ mayReturn: true }),
      close: () => closing.close(),
    }
  } catch (error) {
    await closing.close()
    throw error
  }
}

/** The parts of a server or client agent that its listeners need. */
export interface OpenedAgent extends Pick<ListenerOptions, 'parts' | 'ca' | 'relay' | 'startDns' | 'peerings' | 'peerPort'> {
  config: AgentConfig
  left: Promise<void>
  grpcTlsPort?: number | undefined
  isNewCluster?: boolean
  serveNodes?: NodeAccess['start']
}

async function openClient(config: AgentConfig, settings: JoinSettings, context: ClientOptions): Promise<OpenedAgent> {
  const { wireClient } = await import('./client-agent.ts')
  const { startClientDnsServer } = await import('./client/dns/server.ts')
  const { parts, ca, relay, names, dnsToken, left } = await wireClient(config, settings, context)
  const { metrics, resolver } = parts
  const dns = { names, metrics, resolver, defaultToken: dnsToken, logger: context.logger, datacenter: parts.config.datacenter }
  return {
    config,
    parts,
    ca,
    relay,
    left,
    startDns: each => startClientDnsServer({ ...dns, ...each }),
  }
}

/** Implements `auto_reload_config`. If the changed files are invalid, the agent keeps its present configuration. */
function reloadOnChange(sources: ConfigSources, { lifecycle }: LocalParts, logger: Logger): PeriodicTask {
  const failed = (error: unknown) =>
    logger.error({ error: messageOf(error) }, 'reload failed: the changed configuration is invalid; keeping the current one')
  return watchConfigFiles(sources.files ?? [], () => void Promise.resolve(lifecycle.reload()).catch(failed), logger)
}

function warnOf(config: AgentConfig, logger: Logger): void {
  for (const warning of config.warnings) logger.warn({ warning }, 'the configuration needs attention')
}
