/** Finds the ports of a workload that its manifests offer to callers without a sidecar. */
import * as z from 'zod'
import { isExposed, targetsOf } from '../adoption/pod-facts.ts'
import type { Labels, Service } from '../api/objects.ts'
import { portOf } from '../inject/annotations.ts'
import { matches, Selector, type Manifests } from './manifests.ts'
import type { Workload } from './workloads.ts'

const port = z.union([z.number(), z.string()]).optional()
const list = <T extends z.ZodType>(item: T) => z.array(item).default([])
const spec = <T extends z.ZodRawShape>(shape: T) => z.object({ spec: z.object(shape) })

const Backend = z.object({ service: z.object({ name: z.string(), port: z.object({ name: port, number: port }) }).optional() })
const Ingress = spec({
  defaultBackend: Backend.optional(),
  rules: list(z.object({ http: z.object({ paths: list(z.object({ backend: Backend })) }).optional() })),
})
const Route = spec({ rules: list(z.object({ backendRefs: list(z.object({ name: z.string(), namespace: z.string().optional(), port })) })) })
const endpoints = list(z.object({ port, targetPort: port }))
const Monitor = spec({ selector: Selector, endpoints, podMetricsEndpoints: endpoints })
const Reference = z.object({ name: z.string(), namespace: z.string(), port: z.number().default(443) })
const Webhooks = z.object({ webhooks: list(z.object({ clientConfig: z.object({ service: Reference.optional() }) })) })

/** Maps each port to descriptions of its callers outside the mesh. */
export function outsideCallers(workload: Workload, services: readonly Service[], manifests: Manifests): Map<number, Set<string>> {
  const { namespace, labels, facts, template } = workload
  const { containers } = template.spec
  const found = new Map<number, Set<string>>()
  const add = (caller: string, ...ports: (number | undefined)[]) => {
    for (const each of ports) if (each !== undefined) found.set(each, (found.get(each) ?? new Set<string>()).add(caller))
  }
  const behind = (name: string, wanted: number | string | undefined, at = namespace) =>
    services.flatMap(each => {
      const ports = each.spec.ports?.filter(one => one.port === wanted || ('name' in one && one.name === wanted))
      return each.metadata.name === name && at === namespace ? targetsOf({ ...each, spec: { ...each.spec, ports } }, labels, facts) : []
    })
  const scraped = (annotations: Labels | undefined, otherwise: number[]) => {
    const given = annotations?.['prometheus.io/port']
    return annotations?.['prometheus.io/scrape'] === 'true' ? (given ? [portOf(given, containers)] : otherwise) : []
  }

  for (const service of services) {
    const targets = targetsOf(service, labels, facts)
    if (isExposed(service)) add(`the ${service.spec.type} Service ${service.metadata.name}`, ...targets)
    if (targets.length > 0) add('Prometheus', ...scraped(service.metadata.annotations, targets))
  }
  const declared = containers.flatMap(each => each.ports ?? []).filter(({ protocol = 'TCP' }) => protocol === 'TCP')
  add('its hostPort', ...declared.flatMap(each => ('hostPort' in each ? each.containerPort : [])))
  add(
    'Prometheus',
    ...scraped(
      template.metadata?.annotations,
      declared.map(each => each.containerPort),
    ),
  )
  for (const { metadata, spec: ingress } of manifests.of('Ingress', Ingress, namespace)) {
    const backends = [ingress.defaultBackend, ...ingress.rules.flatMap(rule => rule.http?.paths ?? []).map(each => each.backend)]
    for (const to of backends.flatMap(each => each?.service ?? []))
      add(`the Ingress ${metadata.name}`, ...behind(to.name, to.port.number ?? to.port.name))
  }
  for (const route of ['HTTPRoute', 'GRPCRoute', 'TCPRoute', 'TLSRoute'].flatMap(kind => manifests.of(kind, Route)))
    for (const to of route.spec.rules.flatMap(rule => rule.backendRefs))
      add(`the ${route.kind} ${route.metadata.name}`, ...behind(to.name, to.port, to.namespace ?? route.namespace))
  for (const { metadata, spec: monitor } of manifests.of('ServiceMonitor', Monitor))
    for (const service of services.filter(each => matches(monitor.selector, each.metadata.labels ?? {})))
      add(`the ServiceMonitor ${metadata.name}`, ...monitor.endpoints.flatMap(each => behind(service.metadata.name, each.port)))
  for (const { metadata, spec: monitor } of manifests.of('PodMonitor', Monitor))
    if (matches(monitor.selector, labels))
      add(
        `the PodMonitor ${metadata.name}`,
        ...monitor.podMetricsEndpoints.map(each => portOf(each.port ?? each.targetPort ?? '', containers)),
      )
  for (const { webhooks } of ['Mutating', 'Validating'].flatMap(kind => manifests.of(`${kind}WebhookConfiguration`, Webhooks)))
    for (const to of webhooks.flatMap(each => each.clientConfig.service ?? []))
      add('the Kubernetes API server', ...behind(to.name, to.port, to.namespace))
  return found
}
