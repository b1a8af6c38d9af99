/** The containers and volumes that injection adds. The sidecar satisfies Pod Security `restricted`; only the capture container has a capability. */
import { hash } from 'node:crypto'
import type { Container, ResourceRule } from '../api/objects.ts'
import { audience, paths, ports, proxyContainer, proxyUid } from '../conventions.ts'
import { namesOf, type PodConfig } from '../pod/pod-config.ts'
import type { Settings } from '../settings.ts'
import { networkOf, portOf, type Annotations } from './annotations.ts'
import { fitResources, type Resources } from './fit-resources.ts'

type Shared = Pick<Settings, 'image' | 'imagePullPolicy' | 'resources'>

export const captureName = 'isthmus-capture'

const hardened = () => ({ readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, seccompProfile: { type: 'RuntimeDefault' } })

/**
 * Returns the image and resources of the injected containers. Resource annotations win, even against the namespace's LimitRanges and quotas.
 */
export function sharedFields(
  settings: Settings,
  annotations: Annotations,
  rules: readonly ResourceRule[] = [],
  ofPod: Resources = {},
): Shared {
  const { image, imagePullPolicy } = settings
  // The sidecar shares a pod-level budget, because Kubernetes refuses containers whose requests or limits exceed it.
  const hasBudget = Object.keys({ ...ofPod.requests, ...ofPod.limits }).length > 0
  const resources: Shared['resources'] = hasBudget ? {} : { ...fitResources(settings.resources, rules) }
  for (const kind of ['request', 'limit']) {
    for (const resource of ['cpu', 'memory']) {
      const value = annotations.text(`sidecar-proxy-${resource}-${kind}`)
      if (value) resources[`${kind}s`] = { ...(resources[`${kind}s`] as object | undefined), [resource]: value }
    }
  }
  return { image, imagePullPolicy, resources }
}

/**
 * Derives the sidecar's Unix group id from the pod's probe key, so it differs between pods. An app's image may run with the sidecar's user
 * id, but cannot predict this group. The id is below 65,536 so that it also works in pods with a user namespace.
 */
function groupOf({ probeKey = '' }: PodConfig): number {
  return 10_000 + (Number.parseInt(hash('sha256', probeKey, 'hex').slice(0, 8), 16) % 50_000)
}

export function captureContainer(
  shared: Shared,
  config: PodConfig,
  annotations: Annotations,
  open: { tcp: number[]; udp: number[] },
): Container {
  const flags = {
    'proxy-uid': [proxyUid],
    'proxy-gid': [groupOf(config)],
    'proxy-inbound-port': [ports.public],
    'exclude-inbound-port': [
      ports.probes,
      ...namesOf(config)
        .slice(1)
        .map(each => each.sidecarPort),
      ...open.tcp,
    ],
    'open-udp-port': open.udp,
    'exclude-outbound-port': annotations.list('transparent-proxy-exclude-outbound-ports', 'port numbers', portOf),
    'exclude-outbound-cidr': annotations.list('transparent-proxy-exclude-outbound-cidrs', 'networks such as 10.0.0.0/8', networkOf),
    'exclude-uid': annotations.list('transparent-proxy-exclude-uids', 'numeric user ids', text => /^\d{1,10}$/.exec(text)?.[0]),
  }
  const args = Object.entries(flags).flatMap(([flag, values]) => values.map(value => `--${flag}=${value}`))
  return {
    name: captureName,
    ...shared,
    args: ['connect', 'redirect-traffic', '--dns', '--close-inbound-udp', ...args],
    securityContext: { ...hardened(), runAsUser: 0, runAsNonRoot: false, capabilities: { drop: ['ALL'], add: ['NET_ADMIN'] } },
    terminationMessagePolicy: 'FallbackToLogsOnError',
  }
}

/** Returns the value of ISTHMUS_POD. "$" is escaped, because the kubelet would expand $(NAME). */
export function configText(config: PodConfig): string {
  return JSON.stringify(config).replaceAll('$', '\\u0024')
}

/**
 * With `hasAssignedUid`, the cluster chooses the user id, as OpenShift does. Transparent proxying cannot use that: it needs a known user id.
 */
export function sidecarContainer(shared: Shared, config: PodConfig, ca: string, hasAssignedUid: boolean): Container {
  const fields = { POD_NAME: 'metadata.name', POD_NAMESPACE: 'metadata.namespace', POD_UID: 'metadata.uid', POD_IPS: 'status.podIPs' }
  const probe = (path: string) => ({ httpGet: { port: ports.probes, path }, timeoutSeconds: 5 })
  return {
    name: proxyContainer,
    ...shared,
    restartPolicy: 'Always',
    args: ['pod-proxy'],
    env: [
      { name: 'ISTHMUS_POD', value: configText(config) },
      { name: 'ISTHMUS_POD_CA', value: ca },
      ...Object.entries(fields).map(([name, fieldPath]) => ({ name, valueFrom: { fieldRef: { fieldPath } } })),
    ],
    ports: [{ name: 'isthmus-metrics', containerPort: ports.probes }],
    startupProbe: { ...probe('/ready'), periodSeconds: 1, failureThreshold: 600 },
    readinessProbe: { ...probe('/ready'), periodSeconds: 5 },
    livenessProbe: { ...probe('/live'), periodSeconds: 10, failureThreshold: 6 },
    lifecycle: { preStop: { exec: { command: ['touch', paths.stopping] } } },
    securityContext: {
      ...hardened(),
      ...(!hasAssignedUid && { runAsUser: proxyUid, runAsGroup: groupOf(config) }),
      runAsNonRoot: true,
      capabilities: { drop: ['ALL'] },
    },
    terminationMessagePolicy: 'FallbackToLogsOnError',
    volumeMounts: [
      { name: 'isthmus-state', mountPath: paths.stateDir },
      { name: 'isthmus-account', mountPath: paths.accountDir, readOnly: true },
    ],
  }
}

export const proxyVolumes = [
  { name: 'isthmus-state', emptyDir: { medium: 'Memory' } },
  { name: 'isthmus-account', projected: { sources: [{ serviceAccountToken: { path: 'token', audience, expirationSeconds: 3600 } }] } },
]
