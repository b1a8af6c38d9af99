/** What the injector tells a pod's proxy, as JSON in ISTHMUS_POD. The server reads it, too: unlike annotations, a pod's environment is immutable. */
import * as z from 'zod'
import type { PodTemplate } from '../api/objects.ts'
import { ports, proxyContainer } from '../conventions.ts'

const port = z.number().int().min(1).max(65_535)

const AppProbe = z.object({
  protocol: z.enum(['http', 'https', 'tcp', 'grpc']),
  port,
  /** For gRPC, the service. */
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
  /** Why `service` is a qualified name. */
  notice: z.string().optional(),
  /** The owner of the pod's Job. */
  cronJob: z.string().optional(),
  server: z.string(),
  partition: z.string().optional(),
  port: port.optional(),
  /** `port` comes from an annotation, so no Service replaces it. */
  isPortChosen: z.boolean().optional(),
  /** Further mesh names, each with a sidecar of its own in the same process. */
  furtherNames: z.array(z.object({ service: z.string(), port })).default([]),
  /** Open without mTLS. */
  openPorts: z.array(port).default([]),
  /** Absent in pods of earlier releases. See `PodRecord`. */
  routesByPort: z.boolean().optional(),
  /** The pod was created in the mode `observe` or `enforce`. */
  isAdopted: z.boolean().optional(),
  /** A preStop hook of the app keeps it running, whatever the sidecar does. */
  hasOwnHook: z.boolean().optional(),
  tags: z.array(z.string()).default([]),
  meta: z.record(z.string(), z.string()).default({}),
  upstreams: z.array(Upstream).default([]),
  probes: z.array(AppProbe).default([]),
  /** The kubelet sends it, so that nobody else reaches the app through the probe port. */
  probeKey: z.string().optional(),
  /** Bound by the sidecar on the pod's addresses, so that the app can only listen on loopback. */
  reservedPorts: z.array(port).default([]),
})
export type PodConfig = z.infer<typeof PodConfig>

/** All mesh names of a pod. Only the first makes calls. */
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
