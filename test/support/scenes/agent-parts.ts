/**
 * A complete agent for tests, wired by agent.ts, with `secure = false`, a store in a temporary directory and free loopback ports. `close` removes
 * everything. `agentWithHttp` also starts the HTTP server; other servers are started by the tests that need them.
 */
import { wireAgent } from '../../../src/agent/server-agent.ts'
import { type AgentConfig, loadConfig } from '../../../src/agent/config/load.ts'
import { httpOptions } from '../../../src/agent/wiring/listeners/http-api.ts'
import type { ServerParts } from '../../../src/agent/apis/http/parts.ts'
import { type HttpServer, type HttpServerOptions, startHttpServer } from '../../../src/agent/apis/http/server.ts'
import type { Store } from '../../../src/agent/state/store/store.ts'
import type { Clock } from '../../../src/lib/clock.ts'
import { type Logger, type LogTap, silentLogger } from '../../../src/lib/log.ts'
import type { AclSettings } from '../../../src/mesh/acl/settings.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export interface AgentPartsOptions {
  datacenter?: string
  nodeName?: string
  nodeId?: string
  nodeMeta?: Record<string, string>
  /** Data directory that remains after `close`, for tests of a restart. Default: a temporary one. */
  dir?: string
  clock?: Clock
  logger?: Logger
  /** Where the logger writes; clients can stream it. */
  logs?: LogTap
  defaultAction?: 'allow' | 'deny'
  sidecarPorts?: { min: number; max: number }
  /** ACL settings. Default: enabled, with default policy `deny`. */
  acl?: Partial<AclSettings>
  /** Further configuration, with the keys of a file. */
  config?: Record<string, unknown>
  dev?: boolean
  /** False: without gRPC server, so that no peering token can be generated. */
  grpc?: boolean
}

export interface TestAgent {
  parts: ServerParts
  store: Store
  dir: string
  config: AgentConfig
  grpcTlsPort: number | undefined
  close(): Promise<void>
}

export async function agentParts(options: AgentPartsOptions = {}): Promise<TestAgent> {
  const { datacenter = 'dc1', nodeName = 'alpha', sidecarPorts, logger = silentLogger(), clock } = options
  const dir = options.dir ?? temporaryDirectory('agent')
  const flags = {
    secure: false,
    datacenter,
    node_name: nodeName,
    node_id: options.nodeId ?? '8c652b4a-205d-67c9-7aee-11a8075af0f7',
    node_meta: options.nodeMeta ?? {},
    data_dir: dir,
    bind_addr: '127.0.0.1',
    default_intention_policy: options.defaultAction ?? 'allow',
    ports: {
      // With --dev the default port would be used, which another agent on this machine may have.
      grpc: -1,
      grpc_tls: options.grpc === false ? -1 : 0,
      server: 0,
      ...(sidecarPorts && { sidecar_min_port: sidecarPorts.min, sidecar_max_port: sidecarPorts.max }),
    },
    ...(options.acl && { acl: inFile({ enabled: true, defaultPolicy: 'deny', ...options.acl }) }),
    ...options.config,
  }
  const config = loadConfig({ flags, dev: options.dev ?? false })
  const { parts, store, grpcTlsPort, closing } = await wireAgent(config, {
    logger,
    ...(clock && { clock }),
    ...(options.logs && { logs: options.logs }),
  })
  return { parts, store, dir, config, grpcTlsPort, close: () => closing.close() }
}

/** Settings with the keys of a file. */
function inFile(settings: Record<string, unknown>): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(settings).map(([key, value]) => [
      key.replaceAll(/[A-Z]/g, letter => `_${letter.toLowerCase()}`),
      typeof value === 'object' && value !== null ? inFile(value as Record<string, unknown>) : value,
    ]),
  )
}

export interface HttpTestAgent extends TestAgent {
  server: HttpServer
  /** `http://127.0.0.1:port`. */
  url: string
}

export async function agentWithHttp(
  options: AgentPartsOptions & { http?: Partial<Omit<HttpServerOptions, 'agent' | 'logger'>> } = {},
): Promise<HttpTestAgent> {
  const agent = await agentParts(options)
  try {
    const server = await startHttpServer({
      listen: { host: '127.0.0.1', port: 0 },
      agent: agent.parts,
      logger: options.logger ?? silentLogger(),
      ...httpOptions(agent.config),
      ...options.http,
    })
    agent.parts.config.ports.http = server.port
    const close = async () => {
      await server.close()
      await agent.close()
    }
    return { ...agent, server, url: `http://127.0.0.1:${server.port}`, close }
  } catch (error) {
    await agent.close()
    throw error
  }
}
