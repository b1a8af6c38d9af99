/** Adapts an app's container to the sidecar. The app's ports are closed to the kubelet, so its probes and hooks go to the sidecar's probe port. */
import type { Container, Handler } from '../api/objects.ts'
import { drainSeconds, ports, probeKeyHeader, sleepHeader } from '../conventions.ts'
import type { AppProbe, PodConfig } from '../pod/pod-config.ts'
import { portOf } from './annotations.ts'

const proxyNames = ['http_proxy', 'HTTP_PROXY']
const noProxyNames = ['no_proxy', 'NO_PROXY']

/** Points the container's probes and hooks at the sidecar, in place, and appends their original targets to `config.probes`. */
export function redirectProbes(container: Container, config: PodConfig, openPorts: readonly number[]): void {
  const { startupProbe, readinessProbe, livenessProbe, lifecycle } = container
  for (const handler of [startupProbe, readinessProbe, livenessProbe, lifecycle?.postStart, lifecycle?.preStop]) {
    const probe = handler && probeOf(handler, container)
    if (!probe || openPorts.includes(probe.port)) continue
    const httpHeaders = [...(handler.httpGet?.httpHeaders ?? []), { name: probeKeyHeader, value: config.probeKey! }]
    handler.httpGet = { port: ports.probes, path: `/probes/${config.probes.length}`, httpHeaders }
    delete handler.tcpSocket
    delete handler.grpc
    config.probes.push({ ...probe, ...(handler === lifecycle?.preStop && { isPreStop: true }) })
  }
}

function probeOf({ httpGet, tcpSocket, grpc }: Handler, container: Container): AppProbe | undefined {
  const action = httpGet ?? tcpSocket ?? grpc
  if (!action || (httpGet ?? tcpSocket)?.host) return undefined
  const port = portOf(action.port, [container])
  // The kubelet cannot resolve this port name either, but runs the pod anyway.
  if (port === undefined) return undefined
  if (httpGet) return { protocol: httpGet.scheme === 'HTTPS' ? 'https' : 'http', port, path: (httpGet.path ?? '').replace(/^\/?/, '/') }
  return { protocol: grpc ? 'grpc' : 'tcp', port, path: grpc?.service ?? '' }
}

/**
 * Adds a preStop hook, so that the app gets SIGTERM only after its callers have disconnected. A container can have only one such hook, so
 * the sidecar takes over a short sleep. Any other hook of the app stays.
 */
export function awaitDrain(container: Container, { probeKey }: PodConfig): void {
  const own = container.lifecycle?.preStop
  const seconds = own && shortSleepOf(own)
  if (own && seconds === undefined) return
  const httpHeaders = [{ name: probeKeyHeader, value: probeKey! }, ...(seconds ? [{ name: sleepHeader, value: String(seconds) }] : [])]
  container.lifecycle = { ...container.lifecycle, preStop: { httpGet: { port: ports.probes, path: '/drained', httpHeaders } } }
}

/** Returns the seconds of a hook that only sleeps, and that may end before the drain does. */
export function shortSleepOf({ sleep, exec }: Handler): number | undefined {
  const command = [exec?.command].flat().join(' ').trim()
  const seconds = Number(
    sleep?.seconds ?? /^(?:(?:(?:\/usr)?\/bin\/)?(?:ba)?sh -c )?(?:(?:\/usr)?\/bin\/)?sleep (\d+)s?$/.exec(command)?.[1],
  )
  return seconds < drainSeconds ? seconds : undefined
}

/**
 * Adds environment variables for upstreams and `http_proxy`, and returns warnings. The variables of upstreams come first, so that the
 * container's own variables can refer to them.
 */
export function addVariables(container: Container, { mode, upstreams }: PodConfig): string[] {
  const own = container.env ?? []
  const has = (name: string) => own.some(each => each.name === name)
  const added = (entries: [string, string][]) => [...new Map(entries)].flatMap(([name, value]) => (has(name) ? [] : { name, value }))
  const ofUpstreams = upstreams.flatMap(({ destinationName, localBindPort }): [string, string][] => {
    const prefix = `${destinationName.toUpperCase().replaceAll('-', '_')}_CONNECT_SERVICE`
    return [
      [`${prefix}_HOST`, '127.0.0.1'],
      [`${prefix}_PORT`, String(localBindPort)],
    ]
  })
  const ownProxy = proxyNames.find(has)
  const setsProxy = mode === 'explicit' && ownProxy === undefined
  // The kubelet expands a reference to an earlier variable, including those of envFrom, and leaves an unknown one as harmless text.
  const inherited = noProxyNames.flatMap(name => (has(name) || container.envFrom ? `$(${name})` : []))
  const proxy = added(setsProxy ? proxyNames.map(name => [name, `http://127.0.0.1:${ports.httpProxy}`]) : [])
  const noProxy = added(setsProxy ? noProxyNames.map(name => [name, [...inherited, 'localhost,127.0.0.1,::1'].join(',')]) : [])
  const [before, after] = inherited.length > 0 ? [proxy, noProxy] : [[...proxy, ...noProxy], []]
  const env = [...added(ofUpstreams), ...before, ...own, ...after]
  if (env.length > 0) container.env = env
  if (mode !== 'explicit') return []
  if (ownProxy) return [`the container ${container.name} keeps its own ${ownProxy}, so it reaches the mesh only through upstream ports`]
  return container.envFrom ? [`the container ${container.name} gets the sidecar as its http_proxy, in place of any from envFrom`] : []
}
