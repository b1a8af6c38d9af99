/**
 * Resolves the host and port that a pod calls, for `isthmus why`. The stored records decide which ports are in the mesh, because sidecars
 * use the same records. The cached Kubernetes objects serve to resolve names, and to explain why a port is outside the mesh.
 */
import { isIP } from 'node:net'
import { hostPort } from '../lib/net/address.ts'
import type { Located, PodCall } from '../mesh/explain/why-kubernetes.ts'
import type { WhyStep } from '../mesh/explain/why-report.ts'
import { targetAt, type PodTarget } from '../mesh/catalog/kubernetes.ts'
import { keyOf, type Service } from './api/objects.ts'
import type { Scope } from './controllers/work-queue.ts'
import { apiGroup, labels } from './conventions.ts'
import { isFollowed } from './pod-records.ts'
import { partitionOfNamespace } from './settings.ts'

export function locateCalls(scope: Scope): void {
  scope.parts.snapshots.locate = call => locate(scope, call)
}

const maxAliases = 8

const failed = (code: WhyStep['code'], text: string, next: string): Located => ({
  step: { step: 'host', state: 'failed', code, text, next },
})

function outside(text: string, next?: string): Located {
  const step = {
    step: 'host',
    state: 'warning',
    code: 'outside-mesh',
    text: `${text}, so the call has no mTLS, and no intention applies`,
  } as const
  return { step: { ...step, ...(next && { next }) } }
}

/** `aliases` is the number of ExternalName Services that have been followed so far. */
function locate(scope: Scope, call: PodCall, aliases = 0): Located {
  const { services, settings, endpoints } = scope.cluster
  const { host, namespace } = call
  if (isIP(host) !== 0) {
    const service = [...services.items.values()].find(each => each.spec.clusterIPs?.includes(host))
    return service ? atService(scope, service, call) : atAddress(scope, host, call)
  }
  // Try the suffixes of a pod's DNS search list, in order.
  for (const suffix of [`.${namespace}.svc`, '.svc', '']) {
    const full = host.replace(/\.$/, '').replace(`.svc.${settings.clusterDomain}`, '.svc') + suffix
    const [, member, name, inNamespace] = /^(?:([^.]+)\.)?([^.]+)\.([^.]+)\.svc$/.exec(full) ?? []
    const service = services.items.get(`${inNamespace}/${name}`)
    if (service && member === undefined) return atService(scope, service, call, aliases)
    const all = service ? endpoints.slicesOf(keyOf(service)).flatMap(each => each.endpoints) : []
    const address = all.find(each => each.hostname === member)?.addresses[0]
    if (address) return atAddress(scope, address, { ...call, port: call.port ?? service!.spec.ports?.[0]?.port })
  }
  if (host.includes('.') && !/\.svc(?:\.|$)/.test(host)) return outside(`${host} is no Kubernetes Service, mesh name or imported host`)
  const next = 'list them with: kubectl get services -A; one in another namespace is written NAME.NAMESPACE'
  return failed('unknown-host', `no Kubernetes Service has the name ${host} in the namespace ${namespace}`, next)
}

function atService(scope: Scope, service: Service, call: PodCall, aliases = 0): Located {
  const { spec, metadata } = service
  const { namespace = '', name } = metadata
  if (spec.externalName) {
    const alias = `the Service ${keyOf(service)} is an alias of ${spec.externalName}`
    if (aliases >= maxAliases) return failed('unknown-host', `${alias}, in a loop of ExternalNames`, 'correct one of their targets')
    if (!/\.svc\./.test(spec.externalName)) return { ...outside(alias), alias: spec.externalName }
    const found = locate(scope, { ...call, host: spec.externalName }, aliases + 1)
    return { ...found, step: { ...found.step, text: aliases === 0 ? `${alias}; ${found.step.text}` : found.step.text } }
  }
  const ports = (spec.ports ?? []).filter(({ protocol = 'TCP' }) => protocol === 'TCP')
  const port = call.port ?? ports[0]?.port ?? 0
  const subject = `port ${port} of the Service ${keyOf(service)}`
  const partition = partitionOfNamespace(scope.cluster.settings, namespace)
  const source = scope.parts.tables.foreign(partition)
  const stored = source.read(tables => tables.clusterIp(namespace, name)).value
  const inMesh = stored?.ports.find(each => each.port === port)
  if (inMesh && mayCall(scope, inMesh, partition)) {
    const route = source.read(tables => tables.serviceRoute(namespace, name, port)).value
    const others = (route?.endpoints ?? []).filter(each => each.target?.service !== inMesh.service && isOwn(scope, partition))
    const details = others.map(
      ({ address, port: at, target }) =>
        `the Service also leads to ${hostPort(address, at)}, ${target ? `which is ${target.service}` : 'without mTLS'}; ask with that address`,
    )
    const key = hostPort(call.isCaptured ? stored!.addresses[0]! : stored!.hosts[0]!, port)
    return meshed(subject, key, inMesh, partition, details)
  }
  const isHeadless = spec.clusterIPs?.[0] === 'None'
  if (!isOwn(scope, partition) && !isHeadless) return notExported(partition)
  const declared = ports.find(each => each.port === port)
  if (!declared && !isHeadless)
    return failed(
      'port-closed',
      `the Service ${keyOf(service)} has no TCP port ${port}`,
      `add it, or call one of: ${ports.map(each => each.port).join(', ')}`,
    )
  const ready = scope.cluster.endpoints.slicesOf(keyOf(service)).flatMap(slice => {
    const target = isHeadless ? port : slice.ports.get(declared!.name ?? '')
    return slice.endpoints.flatMap(each =>
      target && each.conditions?.ready !== false ? { address: each.addresses[0]!, port: target } : [],
    )
  })
  const [first] = ready
  if (!first && !isOwn(scope, partition)) return notExported(partition)
  if (!first)
    return failed(
      'no-healthy-endpoint',
      `${subject} has no ready endpoint`,
      `check its selector and its pods: kubectl describe service ${name} -n ${namespace}`,
    )
  if (isHeadless) return atAddress(scope, first.address, { ...call, port })
  const fix = isFollowed(service) ? undefined : `remove the label ${apiGroup}/service-ignore from the Service`
  return inPlaintext(scope, first.address, first.port, `${subject} leads to `, fix)
}

function atAddress(scope: Scope, address: string, { port, isCaptured }: PodCall): Located {
  const { cluster, parts } = scope
  const pod = cluster.endpoints.podAt(address)
  if (!pod) return outside(`${address} is neither a Service nor a pod with a sidecar`)
  const partition = partitionOfNamespace(cluster.settings, pod.namespace)
  const record = parts.tables.foreign(partition).read(tables => tables.pod(address)).value
  const at = port ?? record?.names[0]?.port ?? 0
  const target = record && targetAt(record, at)
  const isCallable = target && mayCall(scope, target, partition)
  if (isCallable && isCaptured)
    return meshed(`port ${at} of the pod ${pod.namespace}/${pod.name}`, hostPort(address, at), target, partition)
  if (!isOwn(scope, partition)) return notExported(partition)
  return inPlaintext(
    scope,
    address,
    at,
    'the call goes to ',
    isCallable && 'call a Service with a ClusterIP: without transparent proxying, only those are in the mesh',
  )
}

function meshed(
  subject: string,
  key: string,
  { service, isFurther }: Pick<PodTarget, 'service' | 'isFurther'>,
  partition: string,
  details: string[] = [],
): Located {
  const text = `${subject} is ${isFurther ? `a further port of ${service}: a TCP tunnel, without its routes` : `the mesh service ${service}`}`
  return { step: { step: 'host', state: 'ok', text, ...(details.length > 0 && { details }) }, mesh: { key, service, partition, isFurther } }
}

/** Reports whether the destination pod accepts a call that the caller's sidecar forwards in plaintext. */
function inPlaintext({ cluster, parts }: Scope, address: string, port: number, lead: string, fix?: string | false): Located {
  const pod = cluster.endpoints.podAt(address)
  const record = parts.tables.pod(address).value
  if (!pod || !record)
    return outside(
      `${lead}${hostPort(address, port)}, which has no sidecar`,
      fix || `to join the mesh, label its namespace ${labels.inject}=observe, and restart its pods`,
    )
  const subject = `${lead}port ${port} of the pod ${pod.namespace}/${pod.name}`
  const annotation = `${apiGroup}/transparent-proxy-exclude-inbound-ports`
  if (pod.config.openPorts.includes(port)) return outside(`${subject}, which the annotation ${annotation} keeps open`)
  const joins =
    fix ||
    (record.mode
      ? `add port ${port} to a Service that selects the pod`
      : `put all ports of its Services into the mesh: kubectl label --overwrite namespace ${pod.namespace} ${labels.inject}=enforce`)
  if (record.isCaptured && record.mode === 'observe')
    return outside(`${subject}, which only observe keeps open`, `before enforce, ${joins}`)
  if (!record.isCaptured && !pod.declaredPorts.includes(port)) return outside(`${subject}, which its sidecar does not guard`, joins)
  return failed(
    'port-closed',
    `${subject}, which is closed to calls outside the mesh`,
    `${joins}; or open it to all with the pod's annotation ${annotation}: "${port}"`,
  )
}

/** The message names no service or pod of the other partition, because the caller's ACL token may not be allowed to read them. */
function notExported(partition: string): Located {
  const text = `this port is in the partition ${partition}, which does not export it to this one, so pods with a sidecar refuse the call unless they take plaintext`
  return failed(
    'not-exported',
    text,
    `export its mesh service in ${partition}; a further port needs a name of its own: see the annotation connect-service`,
  )
}

function isOwn({ parts }: Scope, partition: string): boolean {
  return partition === parts.tables.partitionName
}

function mayCall(scope: Scope, { service, isFurther }: Pick<PodTarget, 'service' | 'isFurther'>, partition: string): boolean {
  return isOwn(scope, partition) || (!isFurther && scope.parts.tables.foreign(partition).exports(service).value)
}
