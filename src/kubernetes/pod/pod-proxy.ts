/**
 * The proxy of a pod: an agentless sidecar or mesh gateway that logs in with the pod's service account. Inbound calls must drain before the
 * app exits, but the kubelet sends SIGTERM to a native sidecar only afterwards. So the sidecar's preStop hook creates a file, and the proxy
 * starts the drain when it sees that file. Outbound calls work until SIGTERM.
 */
import { once } from 'node:events'
import { existsSync, rmSync, watchFile } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { InternalClient } from '../../api-client/internal-client.ts'
import { splitHostPort } from '../../lib/net/address.ts'
import { createLogger, type Logger } from '../../lib/log.ts'
import { addUp } from '../../lib/metrics.ts'
import { leaveStreamsNonBlocking } from '../../lib/output/standard-streams.ts'
import { UserError } from '../../lib/user-error.ts'
import { sourceAddressKey } from '../../mesh/catalog/source-address.ts'
import { podMeta, podSourceAddress } from '../../mesh/catalog/kubernetes.ts'
import { ServiceDefinition } from '../../mesh/catalog/service.ts'
import { drainTimes } from '../../proxy/drain-times.ts'
import type { RunningProxy } from '../../proxy/proxy-base.ts'
import type { RunningSidecar } from '../../proxy/sidecar.ts'
import { NodeRegistration } from '../../registration/node-registration.ts'
import { nodeName, paths, ports } from '../conventions.ts'
import { Credentials } from './credentials.ts'
import { namesOf, parsePodConfig, type PodConfig } from './pod-config.ts'
import { startProbeServer } from './probe-server.ts'
import { Reporter } from './reporter.ts'

/**
 * How long the app's preStop hook waits for the sidecar's preStop hook to start the drain. The wait needs a limit, because the sidecar's
 * hook never runs if only the app's container is restarted.
 */
const hookSkewMs = 5000
/**
 * An app with its own preStop hook keeps serving while Kubernetes removes its endpoint. For such an app, the sidecar accepts new callers
 * for this long before it drains, because a caller may have no other meshed pod to try.
 */
const ownHookMs = 3000
/** A sidecar's drain time at shutdown. The app has already exited, so only its last bytes remain to be flushed. */
const flushMs = 2000

type Environment = Record<string, string | undefined>

interface OwnPod extends Record<'ca' | 'name' | 'namespace' | 'uid' | 'address', string> {
  config: PodConfig
  isDualStack: boolean
  wanAddress: string | undefined
}

type OwnName = ReturnType<typeof namesOf>[number]

interface NamedProxy {
  proxy: RunningProxy
  /** The same object as `proxy`, or undefined for a mesh gateway. */
  sidecar: RunningSidecar | undefined
  registration: NodeRegistration
  reporter: Reporter
}

export async function startPodProxy(env: Environment, signal: AbortSignal): Promise<{ stop(): Promise<void> }> {
  const config = parsePodConfig(env['ISTHMUS_POD'])
  const { ISTHMUS_POD_CA: ca, POD_NAME: name, POD_NAMESPACE: namespace, POD_UID: uid, POD_IPS: ips } = env
  if (!config || !ca || !name || !namespace || !uid || !ips)
    throw new UserError('this command needs the environment that the Kubernetes injector sets; elsewhere, use: isthmus sidecar')
  leaveStreamsNonBlocking()
  const logger = createLogger({ level: 'info' })
  const addresses = ips.split(',')
  const address = addresses[0]!
  const running: NamedProxy[] = []
  const refuse = (from: string | undefined, port: number) => running[0]?.reporter.plaintext(from, port, true)
  for (const host of addresses) for (const port of config.reservedPorts) await reserve(host, port, refuse)
  rmSync(paths.stopping, { force: true })
  const pod = { config, ca, name, namespace, uid, address, isDualStack: addresses.length > 1, wanAddress: env['ISTHMUS_POD_WAN_ADDRESS'] }
  for (const each of namesOf(config)) running.push(await startNamedProxy(pod, each, logger, signal))
  // Without transparent proxying, the sidecar binds the app's ports on the pod's address, so the app is only on loopback.
  const appHosts = config.mode === 'transparent' ? [address, '127.0.0.1'] : ['127.0.0.1']
  const drains = running.flatMap(({ sidecar, reporter }) =>
    sidecar ? () => reporter.drain(sidecar, appHosts, config.hasOwnHook ? ownHookMs : 0) : [],
  )
  const problemOf = async ({ proxy, registration }: NamedProxy) =>
    (await proxy.status.notReady()).join('; ') || (await registration.problem())
  // A draining sidecar stays ready. Otherwise Kubernetes would stop using the last pod of a Service while its app still serves.
  const isDraining = () => drains.length > 0 && existsSync(paths.stopping)

  const source = {
    ...config,
    notReady: async () => (isDraining() ? '' : (await Promise.all(running.map(problemOf))).filter(Boolean).join('; ')),
    metrics: async () => addUp((await Promise.all(running.map(each => each.proxy.status.metrics()))).flat()),
    drained: drains.length > 0 ? drainOnPreStop(drains) : () => Promise.resolve(),
  }
  const probes = await Promise.all(addresses.map(host => startProbeServer({ host, port: ports.probes }, source)))
  const stop = async ({ proxy, sidecar, registration, reporter }: NamedProxy) => {
    await reporter.close()
    await registration.end()
    await proxy.drain(sidecar ? flushMs : drainTimes.drainMs)
    await proxy.close()
  }
  return { stop: () => Promise.all(running.map(stop)).then(() => probes.forEach(each => each.close().closeAllConnections())) }
}

/** Starts the proxy for one mesh name. Each name has its own token, node and certificate, so that intentions and exports apply to it alone. */
async function startNamedProxy(pod: OwnPod, own: OwnName, logger: Logger, signal: AbortSignal): Promise<NamedProxy> {
  const { config, name, namespace, uid, address } = pod
  const isFirst = own.service === config.service
  const credentials = new Credentials(config, pod.ca, isFirst ? undefined : own.service)
  await credentials.start(logger, signal)

  const meta = { ...config.meta, [podMeta.name]: name, [podMeta.namespace]: namespace, [podMeta.uid]: uid }
  const fields = config.mode === 'gateway' ? gatewayFields(config, address, pod.wanAddress) : sidecarFields(pod, own, isFirst)
  const registration = new NodeRegistration({
    definition: ServiceDefinition.parse({ name: own.service, port: own.port, tags: config.tags, meta, ...fields }),
    server: credentials.server,
    node: nodeName(own.service, name, uid),
    address,
    addressOfAgent: () => Promise.resolve(undefined),
  })
  await registration.begin(logger)
  const { proxyId, agent } = registration
  const cacheDir = join(paths.stateDir, isFirst ? 'cache' : `cache-${own.service}`)
  const options = { proxyId, agent, logger, cacheDir, onUnknown: () => registration.again() }
  const httpProxy = isFirst && config.mode === 'explicit' ? { host: '127.0.0.1', port: ports.httpProxy } : undefined
  const reporter = new Reporter(new InternalClient(agent), proxyId, logger)
  const sidecar =
    config.mode === 'gateway'
      ? undefined
      : await (
          await import('../../proxy/sidecar.ts')
        ).startSidecar({ ...options, httpProxy, isInPod: true, annotatedSource: config.sourceAddress, observer: reporter })
  const proxy = sidecar ?? (await (await import('../../proxy/mesh-gateway.ts')).startGateway(options))
  const serving = new AbortController()
  registration.hurry('proxy', serving.signal)
  const endHurry = () => serving.abort()
  proxy.serving().then(endHurry, endHurry)
  return { proxy, sidecar, registration, reporter }
}

/** The warning weight is 0 because the server gives a pod without a port the status warning, and such a pod must get no calls. */
function sidecarFields({ config, isDualStack }: OwnPod, { sidecarPort }: OwnName, isFirst: boolean): object {
  const { mode, upstreams, isAdopted, sourceAddress } = config
  const proxy = {
    mode: isFirst && mode === 'transparent' ? mode : 'direct',
    upstreams: isFirst ? upstreams : [],
    config: {
      // Without a registered source address, the app would see its callers as 127.0.0.1 until a server has stored the pod's record.
      ...((sourceAddress || isAdopted) && { [sourceAddressKey]: sourceAddress ?? podSourceAddress }),
      // Callers may use either address of a dual-stack pod.
      ...(isDualStack && { bind_address: '::' }),
    },
  }
  return { connect: { sidecarService: { port: sidecarPort, weights: { passing: 1, warning: 0 }, proxy } } }
}

function gatewayFields({ port }: PodConfig, address: string, wanAddress = ''): object {
  const wan = splitHostPort(wanAddress)
  if (!wan) throw new UserError(`the gateway's WAN address is ${JSON.stringify(wanAddress)}; set meshGateway.wanAddress to HOST:PORT`)
  return { kind: 'mesh-gateway', address, taggedAddresses: { lan: { address, port }, wan: { address: wan.host, port: wan.port } } }
}

async function reserve(host: string, port: number, onRefusal: (from: string | undefined, port: number) => void): Promise<void> {
  const server = createServer(socket => {
    onRefusal(socket.remoteAddress, port)
    socket.on('error', () => {}).resetAndDestroy()
  }).unref()
  await once(server.listen(port, host), 'listening').catch((error: NodeJS.ErrnoException) => {
    throw new UserError(`cannot reserve port ${port} of the pod's address (${error.code}): bind the app to 127.0.0.1, on a port above 1023`)
  })
}

/**
 * Starts the drains when the sidecar's preStop hook creates its file, and returns a function that waits for them. The file is polled,
 * because a Kubernetes node allows few inotify instances for each user.
 */
function drainOnPreStop(drains: readonly (() => Promise<void>)[]): () => Promise<void> {
  const drained = new Promise<void>(resolve => {
    watchFile(paths.stopping, { persistent: false, interval: 200 }, stats => void (stats.isFile() && resolve()))
  }).then(() => Promise.all(drains.map(drain => drain())))
  return async () => {
    await Promise.race([drained, delay(hookSkewMs, undefined, { ref: false })])
    if (existsSync(paths.stopping)) await drained
  }
}
