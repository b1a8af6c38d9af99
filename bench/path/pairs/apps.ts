/**
 * Two Node apps, one of which calls the other, for the scenarios `app-*`: directly, over Node's own TLS, through a pair of proxies, or with the mesh in
 * both processes. The caller and its proxy have one core, the callee and its proxy the other, like two hosts. The CPU time of all of them counts.
 */
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { freePorts } from '../../../test/support/free-ports.ts'
import { call, type Running } from '../../../test/support/processes.ts'
import { dist, moveTo, startOn } from '../../machine/programs.ts'
import type { Identity } from '../certificates.ts'
import { listening } from '../listening.ts'
import type { Loaded } from '../load.ts'
import type { Ground, Pair } from '../pair.ts'
import { Mesh, type Build } from './isthmus.ts'

interface AppSettings {
  node?: string
  /** Before the name of the program. */
  flags?: string[]
  env?: Record<string, string>
  /** After its ports. */
  args?: string[]
}

async function startApp(role: 'caller' | 'callee', ports: number[], settings: AppSettings = {}): Promise<Running> {
  const { node = process.execPath, flags = [], env, args = [] } = settings
  const program = join(dist, 'bench', 'path', 'apps', `${role}.js`)
  const running = startOn(role === 'caller' ? 'load' : 'measured', node, [...flags, program, ...ports.map(String), ...args], env)
  await listening(running, ports[0]!)
  return running
}

/** `port` is that at which the caller takes its orders. */
function pairOfApps(port: number, caller: Running, callee: Running, between?: Omit<Pair, 'port'>): Pair {
  return {
    port,
    processes: [{ role: 'caller', pid: caller.child.pid! }, ...(between?.processes ?? []), { role: 'callee', pid: callee.child.pid! }],
    beside: between?.beside,
    async stop() {
      await Promise.all([caller.stop(), callee.stop()])
      await between?.stop()
    },
  }
}

export async function startPlainApps({ certificates }: Ground, { withTls }: { withTls: boolean }): Promise<Pair> {
  const [port, calleePort] = (await freePorts(2)) as [number, number]
  const { web, api, rootPath } = certificates
  const files = ({ keyPath, certPath }: Identity, ...more: string[]) => ({ args: withTls ? [keyPath, certPath, rootPath, ...more] : [] })
  const callee = await startApp('callee', [calleePort], files(api))
  return pairOfApps(port, await startApp('caller', [port, calleePort], files(web, api.dnsName)), callee)
}

export async function startAppsWithProxies(ground: Ground, startProxies: (ground: Ground) => Promise<Pair>): Promise<Pair> {
  const [port, calleePort] = (await freePorts(2)) as [number, number]
  const callee = await startApp('callee', [calleePort])
  const proxies = await startProxies({ ...ground, backend: { ...ground.backend, http: calleePort } })
  moveTo('load', proxies.processes.find(({ role }) => role === 'outbound')!.pid)
  return pairOfApps(port, await startApp('caller', [port, proxies.port]), callee, proxies)
}

export async function startAppsWithMesh(build: Build, ground: Ground): Promise<Pair> {
  const [port, calleePort, upstreamPort] = (await freePorts(3)) as [number, number, number]
  const mesh = await Mesh.start(build, ground, 'dc1')
  const settings = async (service: string): Promise<AppSettings> => ({
    node: build.node,
    flags: ['--import', pathToFileURL(join(build.dist, 'bin', 'in-process', 'register.js')).href],
    env: { ...(await mesh.environmentOf(service)), ISTHMUS_SERVICE: service, ISTHMUS_REQUIRED: 'true', ISTHMUS_WAIT: '10s' },
  })
  await mesh.serve('api', calleePort, 'http', [{ Name: 'web', Action: 'allow' }])
  await mesh.calls([{ DestinationName: 'api', LocalBindPort: upstreamPort }])
  const callee = await startApp('callee', [calleePort], await settings('api'))
  await mesh.passes('api')
  const caller = await startApp('caller', [port, upstreamPort], await settings('web'))
  return pairOfApps(port, caller, callee, {
    processes: [],
    beside: [{ role: 'agent', pid: mesh.agent.pid }],
    stop: () => mesh.stop(),
  })
}

/** Has the caller of a pair make its calls. */
export async function loadFromApp(port: number, wish: { seconds: number; connections: number; rate: number }): Promise<Loaded> {
  return (await call(port, `/?seconds=${wish.seconds}&connections=${wish.connections}&rate=${wish.rate}`)).json as Loaded
}
