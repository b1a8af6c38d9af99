/** Decides how a pod joins the mesh, as a JSON patch. It is pure, and serves both the webhook and `isthmus inject`. A pod that cannot be protected is refused. */
import { MeshError } from '../../lib/errors.ts'
import { checkMeta } from '../../mesh/registration.ts'
import { capturePorts } from '../../mesh/transparent.ts'
import type { Container, Labels, PodTemplate } from '../api/objects.ts'
import { apiGroup, labels, ports, proxyUid } from '../conventions.ts'
import { podConfigOf, type PodConfig } from '../pod/pod-config.ts'
import { partitionOfNamespace, serverHost, type Settings } from '../settings.ts'
import { Annotations, portOf, upstreamOf } from './annotations.ts'
import { addVariables, awaitDrain, redirectProbes } from './app-containers.ts'
import { captureContainer, proxyVolumes, sharedFields, sidecarContainer } from './proxy-containers.ts'

export interface InjectOptions {
  settings: Settings
  /** The mesh's root certificates. */
  ca: string
  namespace: { name: string; labels?: Labels }
  probeKey: string
}

export interface Injection {
  /** Absent for a pod that stays outside the mesh. */
  service?: string
  patch: { op: 'add'; path: string; value: unknown }[]
  warnings: string[]
}

const openPortsAnnotation = 'transparent-proxy-exclude-inbound-ports'
const proxyPorts = new Set<number>([...Object.values(ports), ...Object.values(capturePorts)])

const refused = (text: string) => new MeshError('invalid', text)

export function injectPod(pod: PodTemplate, options: InjectOptions): Injection {
  const injected = podConfigOf(pod)
  // `kubectl debug --copy-to` copies the containers without the labels.
  if (injected) return { service: injected.service, patch: [labelPatch(pod, injected.service)], warnings: [] }
  const annotations = new Annotations(pod.metadata?.annotations)
  const isRequested = annotations.flag('connect-inject')
  if (!(isRequested ?? options.namespace.labels?.[labels.inject] !== 'opt-in')) return { patch: [], warnings: [] }
  if (pod.spec.hostNetwork) {
    if (isRequested) throw refused('a pod with hostNetwork cannot have a sidecar; remove hostNetwork or the annotation connect-inject')
    return { patch: [], warnings: ['this pod uses hostNetwork, so it gets no sidecar and stays outside the mesh'] }
  }
  // Not structuredClone: YAML anchors may share one probe between containers.
  const { containers, initContainers = [], volumes = [] } = JSON.parse(JSON.stringify(pod.spec)) as PodTemplate['spec']
  const apps = [...containers, ...initContainers]
  const config = configOf(pod, apps, annotations, options)
  const openPorts = annotations.list(openPortsAnnotation, 'numbers or names of ports', text => portOf(text, apps))
  const appPorts = [...new Set([config.port ?? [], tcpPorts(apps)].flat())]
  const closedPorts = appPorts.filter(port => !openPorts.includes(port))
  checkPorts([...appPorts, ...config.upstreams.map(each => each.localBindPort)])
  const isTransparent = config.mode === 'transparent'
  if (isTransparent) checkCapture(pod, apps, options.namespace)
  else config.reservedPorts = closedPorts

  for (const each of apps) {
    redirectProbes(each, config, openPorts)
    addVariables(each, config)
  }
  if (config.port !== undefined) for (const each of containers) awaitDrain(each, config)
  const shared = sharedFields(options.settings, annotations)
  const udpPorts = apps.flatMap(each => each.ports ?? []).flatMap(each => (each.protocol === 'UDP' ? each.containerPort : []))
  const open = { tcp: openPorts, udp: [...new Set([...udpPorts, ...openPorts])] }
  const added = [
    isTransparent ? captureContainer(shared, config, annotations, open) : [],
    sidecarContainer(shared, config, options.ca),
  ].flat()
  const spec = { containers, initContainers: [...added, ...initContainers], volumes: [...volumes, ...proxyVolumes] }
  return {
    service: config.service,
    patch: [labelPatch(pod, config.service), ...Object.entries(spec).map(([name, value]) => add(`/spec/${name}`, value))],
    warnings: [
      ...portWarnings(config, closedPorts),
      ...udpPorts.map(port => `UDP port ${port} is open without mTLS or intentions; restrict it with a NetworkPolicy`),
      ...annotations.unused.map(key => `the annotation ${key} has no effect`),
      ...labelWarnings(pod),
    ],
  }
}

/** A service's token may also write NAME-sidecar-proxy, and a mesh gateway speaks for the callers of peers. */
export function checkServiceName(name: string): void {
  if (!/^[a-z0-9](?:[a-z0-9_-]{0,61}[a-z0-9])?$/.test(name))
    throw refused(`${JSON.stringify(name)} is not a service name; use up to 63 lowercase letters, digits, "-" and "_"`)
  if (/^(?:consul|mesh-gateway)$|-sidecar-proxy$/.test(name)) throw refused(`the service name ${name} is reserved; choose another`)
}

function configOf(pod: PodTemplate, apps: Container[], annotations: Annotations, options: InjectOptions): PodConfig {
  const { settings, namespace, probeKey } = options
  const service = annotations.text('connect-service') ?? (pod.spec.serviceAccountName || 'default')
  if (service === 'default')
    throw refused(`the service account "default" names no service; set serviceAccountName, or the annotation ${apiGroup}/connect-service`)
  checkServiceName(service)
  const meta = annotations.withPrefix('service-meta-')
  const problem = checkMeta(meta)
  if (problem !== undefined) throw refused(`correct the service-meta annotations: ${problem}`)
  const isTransparent =
    annotations.flag('transparent-proxy') ?? new Annotations(namespace.labels).flag('transparent-proxy') ?? settings.transparentProxy
  return {
    mode: isTransparent ? 'transparent' : 'explicit',
    service,
    server: `https://${serverHost(settings)}:8501`,
    partition: partitionOfNamespace(settings, namespace.name),
    port: annotations.one('connect-service-port', 'the number or name of one port', text => portOf(text, apps)) ?? tcpPorts(apps)[0],
    tags: annotations.list('service-tags', 'tags', text => text),
    meta,
    upstreams: annotations.list(
      'connect-service-upstreams',
      'NAME:PORT, NAME.svc.PEER.peer:PORT or NAME.svc.PARTITION.ap:PORT',
      upstreamOf,
    ),
    probes: [],
    probeKey,
    reservedPorts: [],
  }
}

function tcpPorts(containers: readonly Container[]): number[] {
  return containers.flatMap(each => each.ports ?? []).flatMap(each => ((each.protocol ?? 'TCP') === 'TCP' ? each.containerPort : []))
}

function checkPorts(used: readonly number[]): void {
  const taken = used.find((port, i) => proxyPorts.has(port) || used.indexOf(port) < i)
  if (taken !== undefined) throw refused(`port ${taken} is already used by the sidecar or an upstream; choose another`)
}

function checkCapture({ spec }: PodTemplate, apps: readonly Container[], namespace: InjectOptions['namespace']): void {
  const exempt = apps.find(each => (each.securityContext?.runAsUser ?? spec.securityContext?.runAsUser) === proxyUid)
  if (exempt) throw refused(`the container ${exempt.name} runs as the sidecar's user ${proxyUid} and would bypass it; change runAsUser`)
  const level = namespace.labels?.['pod-security.kubernetes.io/enforce'] ?? 'privileged'
  if (level !== 'privileged')
    throw refused(
      `Pod Security "${level}" forbids NET_ADMIN, which transparent proxying needs; run: kubectl label namespace ${namespace.name} ${apiGroup}/transparent-proxy=false`,
    )
}

function portWarnings({ mode, port }: PodConfig, closedPorts: readonly number[]): string[] {
  const toOpen = `to open it without mTLS, list it in ${apiGroup}/${openPortsAnnotation}`
  if (mode === 'explicit') return closedPorts.map(each => `the app must bind port ${each} on 127.0.0.1 only; ${toOpen}`)
  return closedPorts.filter(each => each !== port).map(each => `port ${each} is closed, because the mesh serves port ${port}; ${toOpen}`)
}

function labelWarnings({ metadata }: PodTemplate): string[] {
  if (metadata?.labels?.[labels.inject] === undefined) return []
  return [`the label ${labels.inject} applies only to namespaces; on a pod, set the annotation ${apiGroup}/connect-inject`]
}

function labelPatch({ metadata }: PodTemplate, service: string): Injection['patch'][number] {
  const all = { ...metadata?.labels, [labels.service]: service }
  return metadata ? add('/metadata/labels', all) : add('/metadata', { labels: all })
}

function add(path: string, value: unknown): Injection['patch'][number] {
  return { op: 'add', path, value }
}
