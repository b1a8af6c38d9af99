/** The settings of the mesh inside an app. An option of `mesh.start` wins over its variable in the environment. */
import { isIP } from 'node:net'
import { isLoopbackHost, splitHostPort } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { readDuration } from '../lib/duration.ts'
import { MeshError } from '../lib/errors.ts'
import { logLevel, type Logger } from '../lib/log.ts'
import { partitionNameProblem, partitionOf } from '../mesh/names/partition-name.ts'

export interface MeshOptions {
  /** The id of a registered service, or a file that defines one (ISTHMUS_SERVICE). */
  service?: string | undefined
  /** Address and credentials of the agent. The defaults come from ISTHMUS_HTTP_ADDR, ISTHMUS_HTTP_TOKEN_FILE and the like, as for commands. */
  agent?: AgentAddress | undefined
  /** The admin partition of the service (ISTHMUS_PARTITION or CONSUL_PARTITION). Default: the token's partition, or else the agent's. */
  partition?: string | undefined
  /** How long the start waits for the sidecar's configuration (its plan) and certificate (ISTHMUS_WAIT). Default: 3 s. */
  waitMs?: number | undefined
  /** Fail the start if the plan and the certificate have not arrived within `waitMs` (ISTHMUS_REQUIRED). */
  required?: boolean | undefined
  /** The longest time to wait for callers to drain (ISTHMUS_DRAIN_TIME). Default: 5 s. */
  drainMs?: number | undefined
  /** Loopback `host:port` for readiness, metrics and the plan (ISTHMUS_ADMIN). */
  admin?: string | undefined
  /**
   * Directory that caches the last plan, the certificate and its key, so that the app can start while the agent is down
   * (ISTHMUS_CACHE_DIR).
   */
  cacheDir?: string | undefined
  /** If `service` is a file: the name of a separate node to register at the server (ISTHMUS_NODE). */
  node?: string | undefined
  /** If `service` is a file: the address at which others reach that node (ISTHMUS_ADDRESS). */
  address?: string | undefined
  /** The logger. By default, JSON lines go to standard error, at the level in ISTHMUS_LOG_LEVEL (warn). */
  logger?: Logger | undefined
}

export interface MeshSettings extends Pick<MeshOptions, 'agent' | 'partition' | 'cacheDir' | 'node' | 'address' | 'logger'> {
  service: string
  isFile: boolean
  waitMs: number
  required: boolean
  drainMs: number
  admin: { host: string; port: number } | undefined
  logLevel: string
}

/**
 * The drain is shorter than that of a standalone sidecar: container runtimes kill a process after 10 s, and the app also needs time to
 * exit.
 */
const defaults = { waitMs: 3000, drainMs: 5000, logLevel: 'warn' } as const
const maxMs = 86_400_000

export function readSettings(options: MeshOptions, env: NodeJS.ProcessEnv): MeshSettings {
  const variable = (name: string) => env[`ISTHMUS_${name}`]?.trim() || undefined
  const parsed = <T>(name: string, text: string | undefined, parse: (text: string) => T | undefined, next: string): T | undefined => {
    const value = text === undefined ? undefined : parse(text)
    if (text !== undefined && value === undefined) throw new MeshError('invalid', `ISTHMUS_${name} is ${JSON.stringify(text)}: ${next}`)
    return value
  }
  const duration = (name: string, givenMs: number | undefined) =>
    parsed(name, givenMs === undefined ? variable(name) : `${givenMs}ms`, durationOf, 'write a duration of up to 24h, such as 500ms or 10s')
  const service = options.service ?? variable('SERVICE')
  if (!service) {
    throw new MeshError('invalid', 'ISTHMUS_SERVICE is not set: set it to the id of a registered service, or to a file that defines one')
  }
  const isFile = /^\.{0,2}[\\/]|\.(?:hcl|json|ya?ml)$/i.test(service)
  const node = options.node ?? variable('NODE')
  const address = parsed('ADDRESS', options.address ?? variable('ADDRESS'), text => (isIP(text) ? text : undefined), 'write an IP address')
  if (!isFile && (node ?? address) !== undefined)
    throw new MeshError('invalid', 'ISTHMUS_NODE and ISTHMUS_ADDRESS need a file in ISTHMUS_SERVICE: name one, or leave them out')
  const partition = partitionOf(
    options.partition ?? options.agent?.partition ?? variable('PARTITION') ?? env['CONSUL_PARTITION']?.trim(),
    '',
  )
  const problem = partition && partitionNameProblem(partition)
  if (problem) throw new MeshError('invalid', `ISTHMUS_PARTITION: ${problem}`)
  return {
    service,
    isFile,
    node,
    address,
    agent: options.agent,
    ...(partition && { partition }),
    logger: options.logger,
    cacheDir: options.cacheDir ?? variable('CACHE_DIR'),
    waitMs: duration('WAIT', options.waitMs) ?? defaults.waitMs,
    drainMs: duration('DRAIN_TIME', options.drainMs) ?? defaults.drainMs,
    required: options.required ?? parsed('REQUIRED', variable('REQUIRED'), switchOf, 'write true or false') ?? false,
    admin: parsed('ADMIN', options.admin ?? variable('ADMIN'), loopbackOf, 'write a loopback address and a port, such as 127.0.0.1:19000'),
    logLevel:
      parsed('LOG_LEVEL', variable('LOG_LEVEL'), text => logLevel(text) && text, 'write trace, debug, info, warn or err') ??
      defaults.logLevel,
  }
}

function durationOf(text: string): number | undefined {
  const ms = readDuration(text)
  return ms !== undefined && ms <= maxMs ? ms : undefined
}

function switchOf(text: string): boolean | undefined {
  return /^(?:1|t|true)$/i.test(text) ? true : /^(?:0|f|false)$/i.test(text) ? false : undefined
}

function loopbackOf(text: string): MeshSettings['admin'] {
  const address = splitHostPort(text)
  return address && isLoopbackHost(address.host) ? address : undefined
}
