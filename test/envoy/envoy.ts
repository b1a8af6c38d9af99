// Real Envoys that an agent drives, on loopback and with one worker thread.
import type { Test } from 'tap'
import { findEnvoy } from '../../bench/machine/programs.ts'
import { at } from '../interop/envoy-static.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, start, until, type Running } from '../support/processes.ts'

export const envoyBin = findEnvoy()
export const skip = envoyBin === undefined && 'there is no Envoy (ENVOY_BIN)'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

export interface EnvoyHost {
  cluster: ClusterProcess
  grpcPort: number
}

export async function startHost(t: Test, datacenter: string, config: Record<string, unknown> = {}, ports: object = {}): Promise<EnvoyHost> {
  const [grpc] = (await freePorts(1)) as [number]
  const cluster = await ClusterProcess.startInsecure(datacenter, config, { grpc, ...ports })
  t.teardown(() => cluster.stop())
  return { cluster, grpcPort: grpc }
}

export interface Envoy {
  running: Running
  admin: number
  /** The sum of the counters with such a name. */
  count(name: string): Promise<number>
}

/** Resolves when it is ready, unless `waits` is false. */
export async function startEnvoy(
  t: Test,
  { grpcPort }: EnvoyHost,
  id: string,
  { token = '', isDelta = true, waits = true, drains = false, drainTimeS = 600, maxRegexSize = 1_048_576 } = {},
): Promise<Envoy> {
  const [admin] = (await freePorts(1)) as [number]
  const source = { ads: {}, initial_fetch_timeout: '0s', resource_api_version: 'V3' }
  const service = { envoy_grpc: { cluster_name: 'local_agent' }, initial_metadata: [{ key: 'x-consul-token', value: token }] }
  const load_assignment = { cluster_name: 'local_agent', endpoints: [{ lb_endpoints: [{ endpoint: { address: at(grpcPort) } }] }] }
  const bootstrap = {
    node: { id, cluster: id },
    admin: { address: at(admin) },
    static_resources: { clusters: [{ name: 'local_agent', type: 'STATIC', http2_protocol_options: {}, load_assignment }] },
    dynamic_resources: {
      lds_config: source,
      cds_config: source,
      ads_config: { api_type: isDelta ? 'DELTA_GRPC' : 'GRPC', transport_api_version: 'V3', grpc_services: [service] },
    },
    layered_runtime: { layers: [{ name: 'base', static_layer: { 're2.max_program_size.error_level': maxRegexSize } }] },
  }
  const running = start(envoyBin!, [
    '--config-yaml',
    JSON.stringify(bootstrap),
    '--concurrency',
    '1',
    '--disable-hot-restart',
    ...(drains ? ['--drain-strategy', 'immediate'] : []),
    '--drain-time-s',
    String(drainTimeS),
    '--file-flush-interval-msec',
    '100',
    '-l',
    'warn',
  ])
  t.teardown(() => running.stop('SIGKILL'))
  if (waits)
    await until(`the Envoy ${id} is ready`, async () => {
      if (/rejected/.test(running.log()) || running.child.exitCode !== null) throw new Error(running.log().slice(-2000))
      return (await call(admin, '/ready')).status === 200
    })
  const count = async (name: string) => {
    const { text } = await call(admin, `/stats?filter=${encodeURIComponent(name)}`)
    return [...text.matchAll(/: (\d+)$/gm)].reduce((sum, [, value]) => sum + Number(value), 0)
  }
  return { running, admin, count }
}
