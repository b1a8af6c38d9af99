/**
 * The configuration that the injector passes to a pod's proxy, as JSON in the variable ISTHMUS_POD. The server reads it, too, because a
 * pod's environment is immutable and its annotations are not.
 */
import * as z from 'zod'
import type { PodTemplate } from '../api/objects.ts'
import { ports, proxyContainer } from '../conventions.ts'

const port = z.number().int().min(1).max(65_535)

const AppProbe = z.object({
  protocol: z.enum(['http', 'https', 'tcp', 'grpc']),
  port,
  /** The HTTP path, or the service name of a gRPC health check. */
  path: z.string().default(''),
  isPreStop: z.boolean().optional(),
})
export type AppProbe = z.infer<typeof AppProbe>

const Upstream = z.object({
  destinationName: z.string(),
  destinationPeer: z.string().optional(),
  destinationPartition: z.string().optional(),
  localBindPort: port,
})

export const PodConfig = z.object({
  mode: z.enum(['transparent', 'explicit', 'gateway']),
  service: z.string(),
  /** The reason why `service` is a qualified name (`NAME-in-ns-NAMESPACE`). */
  notice: z.string().optional(),
  /** The CronJob that owns the pod's Job. */
  cronJob: z.string().optional(),
  server: z.string(),
  partition: z.string().optional(),
  port: port.optional(),
  /** True if an annotation set `port`. The target port of a Service then does not override it. */
  isPortChosen: z.boolean().optional(),
  /** The pod's mesh names after the first. Each has its own sidecar in the same process. */
  furtherNames: z.array(z.object({ service: z.string(), port })).default([]),
  /** Ports that accept any caller, without mTLS. */
  openPorts: z.array(port).default([]),
  /** True if the sidecar can serve several app ports, selected by the TLS server name. */
  routesByPort: z.boolean().optional(),
  /** True if the namespace's inject label was `observe` or `enforce` when the pod was created. */
  isAdopted: z.boolean().optional(),
  /** The address from which the sidecar connects to the app, if an annotation sets it. */
  sourceAddress: z.string().optional(),
  /** True if the app was written with a preStop hook other than an HTTP one, and so expects calls after its termination has begun. */
  hasOwnHook: z.boolean().optional(),
  tags: z.array(z.string()).default([]),
  meta: z.record(z.string(), z.string()).default({}),
  upstreams: z.array(Upstream).default([]),
  probes: z.array(AppProbe).default([]),
  /** A secret that the kubelet sends in a header, so that nobody else can reach the app through the probe port. */
  probeKey: z.string().optional(),
  /** Ports that the sidecar binds on the pod's addresses, so that the app can listen on them only on loopback. */
  reservedPorts: z.array(port).default([]),
})
export type PodConfig = z.infer<typeof PodConfig>

/** Returns all mesh names of a pod. Outbound calls use the identity of the first name. */
export function namesOf({
  service,
  port: first,
  furtherNames,
}: PodConfig): { service: string; port: number | undefined; sidecarPort: number }[] {
  return [{ service, port: first }, ...furtherNames].map((each, i) => Object.assign({ sidecarPort: ports.public + i }, each))
}

export function parsePodConfig(text = ''): PodConfig | undefined {
  try {
    return PodConfig.parse(JSON.parse(text))
  } catch {
    return undefined
  }
}

export function podConfigOf({ spec }: Pick<PodTemplate, 'spec'>): PodConfig | undefined {
  const proxy = [...(spec.initContainers ?? []), ...spec.containers].find(each => each.name === proxyContainer)
  return parsePodConfig(proxy?.env?.find(each => each.name === 'ISTHMUS_POD')?.value)
}
