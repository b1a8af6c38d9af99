/** Health checks: what an agent runs (CheckDefinition), what the catalog stores (HealthCheck), and how several checks become one status. */
import * as z from 'zod'
import { duration, withMeta } from '../../lib/shape.ts'

export type CheckStatus = 'passing' | 'warning' | 'critical'
/** The status of a whole instance. Peers may also send `maintenance` as the status of a check. */
export type AggregateStatus = CheckStatus | 'maintenance'

const headers = z.record(z.string(), z.array(z.string()))

/** A check that an agent runs. Its type follows from the field that names a target, a program or a TTL. */
export const CheckDefinition = z.object({
  id: withMeta(z.string().optional(), { wire: 'ID', aliases: ['CheckID'] }),
  name: z.string().optional(),
  notes: z.string().optional(),
  serviceId: z.string().optional(),
  status: z.string().optional(),
  ttlMs: duration('TTL').optional(),
  http: z.string().optional(),
  method: z.string().optional(),
  header: headers.optional(),
  body: z.string().optional(),
  tlsServerName: z.string().optional(),
  tlsSkipVerify: z.boolean().optional(),
  disableRedirects: z.boolean().optional(),
  tcp: z.string().optional(),
  tcpUseTls: z.boolean().optional(),
  aliasNode: z.string().optional(),
  aliasService: z.string().optional(),
  intervalMs: duration('Interval').optional(),
  timeoutMs: duration('Timeout').optional(),
  successBeforePassing: z.number().int().optional(),
  failuresBeforeWarning: z.number().int().optional(),
  failuresBeforeCritical: z.number().int().optional(),
  deregisterCriticalServiceAfterMs: duration('DeregisterCriticalServiceAfter').optional(),
  outputMaxSize: z.number().int().optional(),
  udp: z.string().optional(),
  /** `host:port`, or `host:port/service`. */
  grpc: z.string().optional(),
  grpcUseTls: z.boolean().optional(),
  h2ping: withMeta(z.string().optional(), { wire: 'H2PING' }),
  h2pingUseTls: withMeta(z.boolean().optional(), { wire: 'H2PingUseTLS' }),
  /** A program and its arguments. It is run only if the check comes from a configuration file. */
  args: z.array(z.string()).optional(),
  scriptArgs: z.array(z.string()).optional(),
  /** A shell command, as before Consul 1.0. */
  script: z.string().optional(),
  // These fields are parsed only so that the error can name them.
  shell: z.string().optional(),
  dockerContainerId: z.string().optional(),
  osService: z.string().optional(),
  token: z.string().optional(),
  /**
   * The only IP address that the check may connect to; empty if it may connect to none. Set if another host registered the check without
   * authority over the node.
   */
  confinedTo: withMeta(z.string().optional(), { internal: true }),
})
export type CheckDefinition = z.infer<typeof CheckDefinition>

/** Definition of a catalog check that an external program runs. It is only stored and shown. */
export const HealthCheckDefinition = z.object({
  http: z.string().optional(),
  tlsSkipVerify: z.boolean().optional(),
  tlsServerName: z.string().optional(),
  header: headers.optional(),
  method: z.string().optional(),
  body: z.string().optional(),
  tcp: z.string().optional(),
  tcpUseTls: z.boolean().optional(),
  intervalMs: duration('Interval').optional(),
  timeoutMs: duration('Timeout').optional(),
  deregisterCriticalServiceAfterMs: duration('DeregisterCriticalServiceAfter').optional(),
  disableRedirects: z.boolean().optional(),
  outputMaxSize: z.number().int().optional(),
  ttlMs: duration('TTL').optional(),
  udp: z.string().optional(),
  grpc: z.string().optional(),
  grpcUseTls: z.boolean().optional(),
  h2ping: withMeta(z.string().optional(), { wire: 'H2PING' }),
  h2pingUseTls: withMeta(z.boolean().optional(), { wire: 'H2PingUseTLS' }),
  aliasNode: z.string().optional(),
  aliasService: z.string().optional(),
  osService: z.string().optional(),
  scriptArgs: z.array(z.string()).optional(),
  dockerContainerId: z.string().optional(),
  shell: z.string().optional(),
})

/** Why a check fails, for programs. The check's output says the same in words. Read it with `causeOf` (check-cause.ts). */
export const CheckCause = z.object({
  /** The kind of a `KnownCause`. A later release may send others. */
  kind: z.string(),
  /** The address of the other listener, or the text of the TLS fault. */
  detail: z.string().optional(),
})
export type CheckCause = z.infer<typeof CheckCause>

export const HealthCheck = z.object({
  node: z.string().default(''),
  checkId: z.string().default(''),
  name: z.string().default(''),
  /** passing, warning or critical; from a peer also maintenance. */
  status: z.string().default('critical'),
  notes: z.string().default(''),
  output: z.string().default(''),
  cause: withMeta(CheckCause.optional(), { internal: true }),
  /** On the liveness check of an agentless proxy: the accessor of the token that has registered it. */
  accessorId: withMeta(z.string().optional(), { internal: true }),
  serviceId: z.string().default(''),
  serviceName: z.string().default(''),
  serviceTags: z.array(z.string()).default([]),
  type: z.string().default(''),
  interval: z.string().default(''),
  timeout: z.string().default(''),
  exposedPort: z.number().default(0),
  peerName: z.string().optional(),
  definition: HealthCheckDefinition.default({}),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type HealthCheck = z.infer<typeof HealthCheck>

/** Returns the check with another result. The cause belongs to the output, so the former one is dropped. */
export function withState(
  { cause: _former, ...check }: HealthCheck,
  { status, output, cause }: Pick<HealthCheck, 'status' | 'output' | 'cause'>,
): HealthCheck {
  return { ...check, status, output, ...(cause && { cause }) }
}

export const nodeMaintenanceId = '_node_maintenance'
export const serviceMaintenancePrefix = '_service_maintenance:'

/** The worst status of the checks, or maintenance if any check has it. Without checks: passing. */
export function aggregateStatus(checks: Iterable<{ checkId: string; status: string }>): AggregateStatus {
  let worst: CheckStatus = 'passing'
  for (const { checkId, status } of checks) {
    if (status === 'maintenance' || checkId === nodeMaintenanceId || checkId.startsWith(serviceMaintenancePrefix)) return 'maintenance'
    if (status === 'warning') worst = worst === 'critical' ? 'critical' : 'warning'
    else if (status !== 'passing') worst = 'critical'
  }
  return worst
}

/** How long a check may be critical before its service is deregistered: a minute at least, as in Consul. Infinity if it is not set. */
export function deregisterAfterMs({
  deregisterCriticalServiceAfterMs: ms = 0,
}: Pick<CheckDefinition, 'deregisterCriticalServiceAfterMs'> = {}): number {
  return ms > 0 ? Math.max(ms, 60_000) : Infinity
}
