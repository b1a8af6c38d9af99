/**
 * Lists what joining the mesh would change for the workloads in a set of manifests. It needs no cluster, and evaluates each pod with the
 * same injection code as the webhook.
 */
import * as z from 'zod'
import { messageOf } from '../../lib/errors.ts'
import { drainFix, shownWorkload } from '../adoption/fixes.ts'
import { openPortsAnnotation, selects, targetsOf } from '../adoption/pod-facts.ts'
import { sharedNames } from '../adoption/shared-names.ts'
import { tcpPorts, type Container, type ResourceRule, type Service } from '../api/objects.ts'
import { apiGroup, drainSeconds, labels, proxyContainer } from '../conventions.ts'
import type { Resources } from '../inject/fit-resources.ts'
import { injectPod, type Injection, type WantedName } from '../inject/inject-pod.ts'
import { isFollowed } from '../pod-records.ts'
import { podConfigOf, type PodConfig } from '../pod/pod-config.ts'
import { nameProblem, plainName, qualifiedName } from '../service-names.ts'
import { partitionOfNamespace, Settings } from '../settings.ts'
import type { Manifests } from './manifests.ts'
import { outsideCallers } from './outside-callers.ts'
import { fieldRemarks } from './pod-fields.ts'
import { LimitRange, networkRemarks, quotaRemarks, ResourceQuota } from './policies.ts'
import { workloadsOf, type Remark, type Workload } from './workloads.ts'

/** The defaults of the chart. */
export const defaultSettings = Settings.parse({
  namespace: 'isthmus',
  image: 'isthmus',
  resources: { requests: { cpu: '20m', memory: '96Mi' }, limits: { memory: '512Mi' } },
})

const ServicePort = z.looseObject({
  port: z.number(),
  targetPort: z.union([z.number(), z.string()]).optional(),
  protocol: z.string().optional(),
})
const ServiceSpec = z.object({
  spec: z.object({
    type: z.string().optional(),
    clusterIP: z.string().optional(),
    selector: z.record(z.string(), z.string()).optional(),
    ports: z.array(ServicePort).optional(),
  }),
})

interface Joined extends Workload {
  service: string
  sidecar: Resources
}

export function preflight(manifests: Manifests, settings: Settings): Map<string, Remark[]> {
  const report = new Map<string, Remark[]>()
  const add = (subject: string, ...remarks: Remark[]) =>
    void (remarks.length > 0 && report.set(subject, [...(report.get(subject) ?? []), ...remarks]))
  const servicesIn = (namespace: string) => manifests.of('Service', ServiceSpec, namespace) as Service[]
  const owners = new Map<string, string>()
  const joined: Joined[] = []
  for (const workload of workloadsOf(manifests)) {
    const { namespace, template, name } = workload
    const subject = shownWorkload({ namespace, owner: workload.facts.owner })
    const own = manifests.all.find(each => each.kind === 'Namespace' && each.metadata.name === namespace)?.metadata.labels
    const resourceRules = [...manifests.of('ResourceQuota', ResourceQuota, namespace), ...manifests.of('LimitRange', LimitRange, namespace)]
    let injection: Injection
    try {
      injection = injectPod(template, {
        settings,
        ca: '',
        probeKey: 'preflight',
        workload: name,
        namespace: { name: namespace, labels: { ...own, [labels.inject]: 'enforce' } },
        resourceRules: resourceRules as ResourceRule[],
        chooseName: wanted => nameAmong(owners, wanted, namespace, settings),
      })
    } catch (error) {
      add(subject, { State: 'failed', Text: `its pods would be refused: ${messageOf(error)}` })
      continue
    }
    const { service, patch, warnings } = injection
    const warned = warnings.map((Text): Remark => ({ State: 'warning', Text }))
    if (service === undefined) {
      add(
        subject,
        ...(warned.length > 0 ? warned : [{ State: 'ok', Text: 'stays outside the mesh, by its annotation connect-inject' } as const]),
      )
      continue
    }
    const initContainers = patch.find(each => each.path === '/spec/initContainers')!.value as Container[]
    const config = podConfigOf({ spec: { containers: template.spec.containers, initContainers } })!
    const sidecar = podConfigOf(template) ? {} : (initContainers.find(each => each.name === proxyContainer)!['resources'] as Resources)
    joined.push({ ...workload, service, sidecar })
    add(subject, ...portRemarks(joined.at(-1)!, config, servicesIn(namespace), manifests), ...warned)
    add(subject, ...fieldRemarks(template, config, initContainers), ...networkRemarks(workload, manifests, settings.namespace))
  }
  for (const { pods, text, advice } of sharedNames(joined, servicesIn))
    add(`namespace ${pods[0]!.namespace}`, { State: 'warning', Text: text, Next: advice })
  for (const namespace of new Set(joined.map(each => each.namespace))) {
    const sidecars = joined.flatMap(each =>
      each.namespace === namespace ? Array<Resources>(Math.min(each.replicas, 10_000)).fill(each.sidecar) : [],
    )
    add(`namespace ${namespace}`, ...quotaRemarks(namespace, sidecars, manifests))
  }
  add('skipped', ...[...manifests.skipped].map((Text): Remark => ({ State: 'warning', Text })))
  return report
}

/**
 * Chooses a mesh name. Only a server knows the names in use in the cluster, so this detects only conflicts among the manifests. `owners`
 * maps each name to the first namespace that used it.
 */
function nameAmong(owners: Map<string, string>, { name }: WantedName, namespace: string, settings: Settings) {
  const key = `${name} ${partitionOfNamespace(settings, namespace)}`
  const owner = owners.get(key) ?? namespace
  owners.set(key, owner)
  if (nameProblem(name)) return { service: qualifiedName(name, namespace), notice: `${name} cannot be a service name` }
  if (owner === namespace) return { service: name }
  return {
    service: qualifiedName(name, namespace),
    notice: `the name ${name} goes to the namespace that joins first: ${owner} or ${namespace}`,
  }
}

function portRemarks(workload: Joined, config: PodConfig, services: readonly Service[], manifests: Manifests): Remark[] {
  const { service, labels: own, facts, template } = workload
  const { containers, initContainers = [], terminationGracePeriodSeconds: grace = 30 } = template.spec
  const declared = tcpPorts([...containers, ...initContainers].filter(each => each.name !== proxyContainer))
  // Choose the ports as the server does in pod-records.ts, but from the Services, because manifests have no EndpointSlices.
  const isHeadless = (each: Service) => 'clusterIP' in each.spec && each.spec.clusterIP === 'None' && selects(each, own)
  const targets = (some: readonly Service[]) =>
    some.filter(isFollowed).flatMap(each => [...targetsOf(each, own, facts), ...(isHeadless(each) ? declared : [])])
  const all = targets(services.toSorted((a, b) => a.metadata.name.localeCompare(b.metadata.name)))
  const [ofNamesake] = targets(services.filter(each => each.metadata.name === plainName(service)))
  const port = config.isPortChosen ? config.port : (ofNamesake ?? all.find(each => each === config.port) ?? all[0] ?? config.port)
  const named = new Set([port, ...config.furtherNames.map(each => each.port), ...facts.openPorts])
  const further = [...new Set(all)].filter(each => !named.has(each))
  const outside = [...outsideCallers(workload, services, manifests)].filter(([each]) => !facts.openPorts.includes(each))
  const closed = declared.filter(each => !named.has(each) && !further.includes(each) && !outside.some(([other]) => other === each))
  const parts = [
    port === undefined ? 'only makes calls' : `service port ${port}`,
    config.furtherNames.map(each => `port ${each.port} as ${each.service}`),
    further.length > 0 ? `further ports ${further.join(', ')}` : [],
    facts.openPorts.length > 0 ? `open without mTLS: ${facts.openPorts.join(', ')}` : [],
  ]
  const remarks: Remark[] = [{ State: 'ok', Text: `joins as ${service}; ${parts.flat().join('; ')}` }]
  const toOpen = [...facts.openPorts, ...outside.map(([each]) => each)].sort((a, b) => a - b).join(',')
  for (const [each, callers] of outside)
    remarks.push({
      State: 'warning',
      Text: `under enforce, port ${each} refuses ${[...callers].join(' and ')}`,
      Next: `to open it without mTLS or intentions, set the pod annotation ${apiGroup}/${openPortsAnnotation}: "${toOpen}"`,
    })
  for (const each of closed)
    remarks.push({
      State: 'warning',
      Text: `under enforce, port ${each} is closed, because no Service targets it`,
      Next: 'if pods call it, add it to a Service',
    })
  const declaredUdp = [...containers, ...initContainers].flatMap(each => each.ports ?? []).filter(each => each.protocol === 'UDP')
  const openUdp = new Set([...facts.openPorts, ...declaredUdp.map(each => each.containerPort)])
  for (const each of new Set(services.flatMap(other => targetsOf(other, own, facts, 'UDP'))))
    if (config.mode === 'transparent' && !openUdp.has(each))
      remarks.push({
        State: 'warning',
        Text: `a Service targets UDP port ${each}, which is closed because no container declares it`,
        Next: `add containerPort: ${each} with protocol: UDP`,
      })
  if (port !== undefined && facts.hasOwnHook)
    remarks.push({ State: 'warning', Text: 'its own preStop hook replaces the wait for its callers to leave', Next: drainFix(true) })
  else if (port !== undefined && grace < drainSeconds)
    remarks.push({ State: 'warning', Text: `its grace period of ${grace} s may end before its callers have left`, Next: drainFix(false) })
  return remarks
}
