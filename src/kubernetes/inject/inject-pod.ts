/**
 * Computes the JSON patch that adds a pod to the mesh. The code has no side effects, and serves both the webhook and `isthmus inject`. A
 * pod that the sidecar cannot protect is refused.
 */
import { MeshError } from '../../lib/errors.ts'
import { podModes } from '../../mesh/catalog/kubernetes.ts'
import { checkMeta } from '../../mesh/catalog/registration.ts'
import { capturePorts } from '../../mesh/plan/transparent.ts'
import { openPortsAnnotation } from '../adoption/pod-facts.ts'
import { tcpPorts, type Container, type Labels, type PodTemplate, type ResourceRule } from '../api/objects.ts'
import { apiGroup, labels, ports, proxyContainer, proxyUid } from '../conventions.ts'
import { namesOf, podConfigOf, type PodConfig } from '../pod/pod-config.ts'
import { checkServiceName, nameProblem, qualifiedName, workloadOf } from '../service-names.ts'
import { partitionOfNamespace, serverHost, type Settings } from '../settings.ts'
import { Annotations, portOf, upstreamOf } from './annotations.ts'
import { addVariables, awaitDrain, redirectProbes } from './app-containers.ts'
import { captureContainer, captureName, configText, proxyVolumes, sharedFields, sidecarContainer } from './proxy-containers.ts'
import { isSourceAddress } from '../../mesh/catalog/source-address.ts'

export interface InjectOptions {
  settings: Settings
  /** The mesh's root certificates. */
  ca: string
  namespace: { name: string; labels?: Labels }
  probeKey: string
  resourceRules?: readonly ResourceRule[]
  /** The workload's name, for a pod template in a manifest, which has no owner reference yet. */
  workload?: string | undefined
  /** The CronJob that owns the pod's Job. Only a server can look it up. */
  cronJob?: string | undefined
  /**
   * Chooses the pod's mesh name (its service name in the catalog). `isthmus inject` omits this, because only a server knows which names are
   * free.
   */
  chooseName?: (wanted: WantedName) => ChosenName
}

export interface WantedName {
  name: string
  /** True if the name was derived from the workload's name, and not set by an annotation or a service account. */
  isDerived: boolean
}

export type ChosenName = Pick<PodConfig, 'service' | 'notice'>

export interface Injection {
  /** The pod's first mesh name; absent for a pod that stays outside the mesh. */
  service?: string
  /** All mesh names of the pod; absent if the pod already had a sidecar. */
  names?: string[]
  patch: { op: 'add'; path: string; value: unknown }[]
  warnings: string[]
}

const proxyPorts = new Set<number>([...Object.values(ports), ...Object.values(capturePorts)])

const maxNames = 16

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
  if ((pod.spec.os?.name ?? pod.spec.nodeSelector?.['kubernetes.io/os']) === 'windows') {
    if (isRequested) throw refused('a Windows pod cannot have a sidecar; remove the annotation connect-inject')
    return { patch: [], warnings: ['this pod runs on Windows, so it gets no sidecar and stays outside the mesh'] }
  }
  // Copy through JSON. `structuredClone` would preserve shared objects, and YAML anchors may share one probe between containers.
  const { containers, initContainers = [], volumes = [] } = JSON.parse(JSON.stringify(pod.spec)) as PodTemplate['spec']
  const apps = [...containers, ...initContainers]
  const config = configOf(pod, apps, annotations, options)
  const { openPorts } = config
  const appPorts = [...new Set([...namesOf(config).flatMap(each => each.port ?? []), ...tcpPorts(apps)])]
  const closedPorts = appPorts.filter(port => !openPorts.includes(port))
  checkPorts([
    ...namesOf(config)
      .slice(1)
      .map(each => each.sidecarPort),
    ...appPorts,
    ...config.upstreams.map(each => each.localBindPort),
  ])
  const isTransparent = config.mode === 'transparent'
  if (isTransparent) checkCapture(pod, apps, options.namespace)
  else config.reservedPorts = closedPorts

  for (const each of apps) redirectProbes(each, config, openPorts)
  const variableWarnings = apps.flatMap(each => addVariables(each, config))
  if (config.port !== undefined || config.isAdopted) for (const each of containers) awaitDrain(each, config)
  const shared = sharedFields(options.settings, annotations, options.resourceRules, pod.spec.resources)
  const otherPorts = apps.flatMap(each => each.ports ?? []).filter(each => (each.protocol ?? 'TCP') !== 'TCP')
  const udpPorts = otherPorts.flatMap(each => (each.protocol === 'UDP' ? each.containerPort : []))
  const open = { tcp: openPorts, udp: [...new Set([...udpPorts, ...openPorts])] }
  const added = [
    isTransparent ? captureContainer(shared, config, annotations, open) : [],
    sidecarContainer(shared, config, options.ca, options.settings.assignedUids && !isTransparent),
  ].flat()
  const spec = { containers, initContainers: [...added, ...initContainers], volumes: [...volumes, ...proxyVolumes] }
  return {
    service: config.service,
    names: namesOf(config).map(each => each.service),
    patch: [labelPatch(pod, config.service), ...Object.entries(spec).map(([name, value]) => add(`/spec/${name}`, value))],
    warnings: [
      ...(config.notice ? [config.notice] : []),
      ...variableWarnings,
      ...portWarnings(config, closedPorts),
      ...otherPorts.map(
        each => `${each.protocol} port ${each.containerPort} is open without mTLS or intentions; restrict it with a NetworkPolicy`,
      ),
      ...annotations.unused.map(key => `the annotation ${key} has no effect`),
      ...labelWarnings(pod),
    ],
  }
}

/**
 * Handles a pod that already has a sidecar. The API server calls the webhook again after another webhook has changed the pod, for example by
 * adding containers. The label is set again because `kubectl debug --copy-to` copies the containers without the labels.
 */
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

/** Gives the servers' address to a pod that does not use the cluster's DNS. Only the webhook knows that address. */
export function serverAliasPatch({ spec }: PodTemplate, settings: Settings, ip: string | undefined): Injection['patch'] {
  const { dnsPolicy = 'ClusterFirst', hostAliases = [] } = spec
  const host = serverHost(settings)
  if (ip === undefined || dnsPolicy.startsWith('ClusterFirst') || hostAliases.some(each => each.hostnames?.includes(host))) return []
  return [add('/spec/hostAliases', [...hostAliases, { ip, hostnames: [host] }])]
}

function nameOf(pod: PodTemplate, annotated: string | undefined, options: InjectOptions): ChosenName {
  if (annotated !== undefined) checkServiceName(annotated)
  const given = annotated ?? (pod.spec.serviceAccountName || 'default')
  const isDerived = given === 'default'
  const name = isDerived ? (options.workload ?? options.cronJob ?? workloadOf(pod)) : given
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
  const given = annotations.list('connect-service', 'names', text => text)
  const chosenPorts = annotations.list('connect-service-port', 'numbers or names of ports', text => portOf(text, apps))
  checkFurtherNames(given, chosenPorts)
  const [first, ...further] = (given.length > 0 ? given : [undefined]).map(each => nameOf(pod, each, options))
  const notice = [first!, ...further].flatMap(each => each.notice ?? []).join('; ')
  return {
    mode: isTransparent ? 'transparent' : 'explicit',
    service: first!.service,
    ...(notice && { notice }),
    server: `https://${serverHost(settings)}:8501`,
    partition: partitionOfNamespace(settings, namespace.name),
    port: chosenPorts[0] ?? tcpPorts(apps)[0],
    ...(chosenPorts.length > 0 && { isPortChosen: true }),
    furtherNames: further.map(({ service }, i) => ({ service, port: chosenPorts[i + 1]! })),
    openPorts: annotations.list(openPortsAnnotation, 'numbers or names of ports', text => portOf(text, apps)),
    routesByPort: true,
    hasOwnHook: pod.spec.containers.some(({ lifecycle }) => lifecycle?.preStop && !lifecycle.preStop.httpGet) || undefined,
    cronJob: options.cronJob,
    ...(podModes.some(each => each === namespace.labels?.[labels.inject]) && { isAdopted: true }),
    sourceAddress: annotations.one('source-address', '"host", or an address such as 127.0.0.6', text =>
      isSourceAddress(text) ? text : undefined,
    ),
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

function checkFurtherNames(names: readonly string[], namedPorts: readonly number[]): void {
  if (names.length <= 1 && namedPorts.length <= 1) return
  const isPaired =
    new Set(names).size === namedPorts.length && new Set(namedPorts).size === names.length && names.length === namedPorts.length
  if (!isPaired || names.length > maxNames)
    throw refused(
      `list up to ${maxNames} different names in ${apiGroup}/connect-service, and a different port for each in ${apiGroup}/connect-service-port`,
    )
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

/**
 * Warns about the pod's closed ports. A transparent pod in the mode `observe` or `enforce` gets no warning, because the Services that
 * select it decide which ports are closed.
 */
function portWarnings(config: PodConfig, closedPorts: readonly number[]): string[] {
  const toOpen = `to open it without mTLS, list it in ${apiGroup}/${openPortsAnnotation}`
  if (config.mode === 'explicit') return closedPorts.map(each => `the app must bind port ${each} on 127.0.0.1 only; ${toOpen}`)
  const unnamed = config.isAdopted ? [] : closedPorts.filter(port => !namesOf(config).some(each => each.port === port))
  return unnamed.map(each => `port ${each} is closed, because the mesh serves port ${config.port}; ${toOpen}`)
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
