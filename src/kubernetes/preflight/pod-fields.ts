/** Reports the fields of a pod whose effect changes with a sidecar. Every field of PodSpec in Kubernetes 1.34 is classified here. */
import type { Container, PodTemplate } from '../api/objects.ts'
import { apiGroup } from '../conventions.ts'
import { amountOf, type Resources } from '../inject/fit-resources.ts'
import { fieldAt } from '../inject/inject-manifests.ts'
import { captureName } from '../inject/proxy-containers.ts'
import type { PodConfig } from '../pod/pod-config.ts'
import type { Remark } from './workloads.ts'

/** Injection adapts to these fields, or another part of the preflight reports them. */
const handled = `containers dnsPolicy hostAliases hostNetwork hostUsers initContainers nodeSelector os securityContext serviceAccount
  serviceAccountName terminationGracePeriodSeconds volumes`
const unaffected = `affinity automountServiceAccountToken dnsConfig enableServiceLinks ephemeralContainers hostIPC hostname hostnameOverride
  imagePullSecrets nodeName overhead preemptionPolicy priority priorityClassName resourceClaims restartPolicy schedulerName schedulingGates
  setHostnameAsFQDN subdomain tolerations topologySpreadConstraints`
const silent = new Set(`${handled} ${unaffected}`.split(/\s+/))

type Change = [text: string, next: string]

const withoutCapture = `set the pod annotation ${apiGroup}/transparent-proxy: "false"`
const sharedProcesses: Change = [
  "the app sees the sidecar's process, and as root may signal it or read its keys",
  'run the app as another user than root',
]
const changes = new Map<string, Change>([
  ['activeDeadlineSeconds', ["the sidecar's start counts towards the deadline", 'allow some seconds for it']],
  ['hostPID', sharedProcesses],
  ['shareProcessNamespace', sharedProcesses],
  [
    'readinessGates',
    [
      "under enforce, a gate that waits for a load balancer's health check never passes",
      `list the checked port in the pod annotation ${apiGroup}/transparent-proxy-exclude-inbound-ports`,
    ],
  ],
  ['resources', ["the sidecar shares the pod's budget", 'add at least 96Mi of memory to it']],
  ['runtimeClassName', ['the pod starts only if this runtime supports nftables', `if it does not, ${withoutCapture}`]],
])
const unknown: Change = ['isthmus does not know this field, and leaves it as it is', 'check its spelling, and try one pod first']

const portWait = /\bnc (?:\S+ ){0,3}-\w{0,4}z|\bwait-for-it\b|\/dev\/tcp\//

const warning = (Text: string, Next: string): Remark => ({ State: 'warning', Text, Next })
const isSet = (value: unknown) => Boolean(value) && (typeof value !== 'object' || Object.keys(value!).length > 0)

/** `initContainers` are those of the pod after injection. */
export function fieldRemarks(template: PodTemplate, config: PodConfig, initContainers: readonly Container[]): Remark[] {
  const isCaptured = config.mode === 'transparent'
  const ofFields = Object.entries(template.spec).flatMap(([field, value]) => {
    if (silent.has(field) || !isSet(value) || (field === 'runtimeClassName' && !isCaptured)) return []
    const [text, next] = changes.get(field) ?? unknown
    return warning(`${field}: ${text}`, next)
  })
  const ofPrivileges = [...template.spec.containers, ...initContainers]
    .filter(each => isCaptured && each.name !== captureName && managesNetwork(each))
    .map(({ name }) =>
      warning(
        `the container ${name} can change the pod's firewall, and TCP traffic that it forwards is redirected to the sidecar`,
        `for a VPN or nested containers, ${withoutCapture}`,
      ),
    )
  const ofPorts = config.reservedPorts
    .filter(port => port < 1024)
    .map(port => warning(`the sidecar must bind port ${port} without privileges, which some runtimes refuse`, 'use a port above 1023'))
  const ofWaits = [...template.spec.containers, ...initContainers]
    .filter(each => isCaptured && portWait.test([each['command'], each['args']].flat().join(' ')))
    .map(({ name }) =>
      warning(
        `the container ${name} seems to wait for a port, which passes at once because the sidecar accepts every connection`,
        'wait for a response instead, as pg_isready or curl --fail do',
      ),
    )
  return [...qosRemarks(template, initContainers), ...ofFields, ...ofPrivileges, ...ofPorts, ...ofWaits]
}

function managesNetwork({ securityContext }: Container): boolean {
  const added = [fieldAt(securityContext, ['capabilities', 'add'])].flat()
  return securityContext?.['privileged'] === true || added.some(each => each === 'NET_ADMIN' || each === 'ALL')
}

/** Warns if the injected containers end the QoS class Guaranteed. A pod-level budget decides the class alone. */
function qosRemarks({ spec }: PodTemplate, initContainers: readonly Container[]): Remark[] {
  const isGuaranteed = ({ resources }: Container) => {
    const { requests, limits } = (resources ?? {}) as Resources
    return ['cpu', 'memory'].every(name => limits?.[name] && amountOf(requests?.[name] ?? limits[name]) === amountOf(limits[name]))
  }
  if (
    isSet(spec.resources) ||
    ![...spec.containers, ...(spec.initContainers ?? [])].every(isGuaranteed) ||
    initContainers.every(isGuaranteed)
  )
    return []
  const next = `give the sidecar equal requests and limits, with the pod annotations ${apiGroup}/sidecar-proxy-cpu-request, -cpu-limit, -memory-request and -memory-limit`
  return [warning('its QoS class changes from Guaranteed to Burstable, so it is evicted earlier, and gets no exclusive CPUs', next)]
}
