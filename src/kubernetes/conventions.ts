/**
 * Label keys, ports and other names that the Helm chart, the injector, the server and the pods' proxies all use. Running pods contain them,
 * so they must not change.
 */
import { podStatusPort } from '../mesh/catalog/kubernetes.ts'

export const apiGroup = 'isthmus.mesh'
export const apiVersion = 'v1alpha1'

export const labels = {
  /** The label of a namespace: one of `injectValues`, or `disabled`. */
  inject: `${apiGroup}/inject`,
  /** The label on each pod with a proxy. Its value is the pod's mesh name: the service name under which the pod is registered. */
  service: `${apiGroup}/service`,
} as const

export const injectValues = ['observe', 'enforce', 'enabled', 'opt-in']

export const proxyContainer = 'isthmus-proxy'
export const proxyUid = 5995
/** A pod with several mesh names has one sidecar for each. They listen on consecutive ports, starting at `public`. */
export const ports = { public: 20_000, probes: podStatusPort, httpProxy: 15_002 } as const

const stateDir = '/run/isthmus/state'
export const paths = { stateDir, stopping: `${stateDir}/stopping`, accountDir: '/run/isthmus/account' } as const

export const authMethod = 'isthmus-pods'
export const audience = 'isthmus'
export const probeKeyHeader = 'x-isthmus-probe-key'
/** In a request for `/drained`: the seconds for which the app's own preStop hook would have slept. */
export const sleepHeader = 'x-isthmus-sleep'
/** The longest time for which a terminating pod waits for its callers. */
export const drainSeconds = 10

/** Returns the catalog node name of a pod. It includes a part of the uid, because a StatefulSet reuses pod names. */
export function nodeName(service: string, pod: string, uid: string): string {
  return `${service}--${pod}-${uid.slice(0, 8)}`
}
