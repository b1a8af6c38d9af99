/** Decides how a pod joins the mesh, as a JSON patch. It is pure, and serves both the webhook and `isthmus inject`. A pod that cannot be protected is refused. */
import { MeshError } from '../../lib/errors.ts'
import { checkMeta } from '../../mesh/registration.ts'
import { capturePorts } from '../../mesh/transparent.ts'
import type { Container, Labels, PodTemplate, ResourceRule } from '../api/objects.ts'
import { apiGroup, labels, ports, proxyContainer, proxyUid } from '../conventions.ts'
import { podConfigOf, type PodConfig } from '../pod/pod-config.ts'
import { checkServiceName, nameProblem, qualifiedName, workloadOf } from '../service-names.ts'
import { partitionOfNamespace, serverHost, type Settings } from '../settings.ts'
import { Annotations, portOf, upstreamOf } from './annotations.ts'
import { addVariables, awaitDrain, redirectProbes } from './app-containers.ts'
import { captureContainer, captureName, configText, proxyVolumes, sharedFields, sidecarContainer } from './proxy-containers.ts'

export interface InjectOptions {
  settings: Settings
  /** The mesh's root certificates. */
  ca: string
  namespace: { name: string; labels?: Labels }
  probeKey: string
  resourceRules?: readonly ResourceRule[]
  /** For the template in a manifest, which has no owner yet. */
  workload?: string | undefined
  /** Only a server knows which names are free. */
  chooseName?: (wanted: WantedName) => ChosenName
}

export interface WantedName {
  name: string
  /** The name is that of the workload, so nobody has chosen it for the mesh. */
  isDerived: boolean
}

export type ChosenName = Pick<PodConfig, 'service' | 'notice'>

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
  const annotations = new Annotations(pod.metadata?.annotations)
  if (injected) return adaptAddedContainers(pod, injected, annotations)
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

  for (const each of apps) redirectProbes(each, config, openPorts)
  const variableWarnings = apps.flatMap(each => addVariables(each, config))
  if (config.port !== undefined) for (const each of containers) awaitDrain(each, config)
  const shared = sharedFields(options.settings, annotations, options.resourceRules)
  const udpPorts = apps.flatMap(each => each.ports ?? []).flatMap(each => (each.protocol === 'UDP' ? each.containerPort : []))
  const open = { tcp: openPorts, udp: [...new Set([...udpPorts, ...openPorts])] }
  const added = [
    isTransparent ? captureContainer(shared, config, annotations, open) : [],
    sidecarContainer(shared, config, options.ca, options.settings.assignedUids && !isTransparent),
  ].flat()
  const spec = { containers, initContainers: [...added, ...initContainers], volumes: [...volumes, ...proxyVolumes] }
  return {
    service: config.service,
    patch: [labelPatch(pod, config.service), ...Object.entries(spec).map(([name, value]) => add(`/spec/${name}`, value))],
    warnings: [
      ...(config.notice ? [config.notice] : []),
      ...variableWarnings,
      ...portWarnings(config, closedPorts),
      ...udpPorts.map(port => `UDP port ${port} is open without mTLS or intentions; restrict it with a NetworkPolicy`),
      ...annotations.unused.map(key => `the annotation ${key} has no effect`),
      ...labelWarnings(pod),
    ],
  }
}

/** The API server asks again if another webhook has changed the pod. `kubectl debug --copy-to` copies the containers without the labels. */
function adaptAddedContainers(pod: PodTemplate, config: PodConfig, annotations: Annotations): Injection {
  const { containers, initContainers = [] } = JSON.parse(JSON.stringify(pod.spec)) as PodTemplate['spec']
  const all = [...containers, ...initContainers]
  const apps = all.filter(each => each.name !== proxyContainer && each.name !== captureName)
  const openPorts = annotations.list(openPortsAnnotation, 'numbers or names of ports', text => portOf(text, apps))
  const probeCount = config.probes.length
  for (const each of apps) {
    redirectProbes(each, config, [ports.probes, ...openPorts])
    addVariables(each, config)
  }
  const variable = all.find(each => each.name === proxyContainer)!.env!.find(each => each.name === 'ISTHMUS_POD')!
  if (config.probes.length > probeCount) variable.value = configText(config)
  const patch = [labelPatch(pod, config.service), add('/spec/containers', containers), add('/spec/initContainers', initContainers)]
  return { service: config.service, patch, warnings: [] }
}

function nameOf(pod: PodTemplate, annotations: Annotations, options: InjectOptions): ChosenName {
  const annotated = annotations.text('connect-service')
  if (annotated !== undefined) checkServiceName(annotated)
  const given = annotated ?? (pod.spec.serviceAccountName || 'default')
  const isDerived = given === 'default'
  const name = isDerived ? (options.workload ?? workloadOf(pod)) : given
  if (!name) throw refused(`the pod has no name; set serviceAccountName, or the annotation ${apiGroup}/connect-service`)
  if (options.chooseName) return options.chooseName({ name, isDerived })
  if (!isDerived && !nameProblem(name)) return { service: name }
  const service = qualifiedName(name, options.namespace.name)
  return { service, notice: `the pod joins the mesh as ${service}; for another name, set the annotation ${apiGroup}/connect-service` }
}

function configOf(pod: PodTemplate, apps: Container[], annotations: Annotations, options: InjectOptions): PodConfig {
  const { settings, namespace, probeKey } = options
  const meta = annotations.withPrefix('service-meta-')
  const problem = checkMeta(meta)
  if (problem !== undefined) throw refused(`correct the service-meta annotations: ${problem}`)
  const isTransparent =
    annotations.flag('transparent-proxy') ?? new Annotations(namespace.labels).flag('transparent-proxy') ?? settings.transparentProxy
  return {
    mode: isTransparent ? 'transparent' : 'explicit',
    ...nameOf(pod, annotations, options),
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
