/** The problems that Kubernetes adds to the traffic summary, and so to `check`, `top` and the UI. */
import type { Observation, ObservedService } from '../../agent/operations/observed/observations.ts'
import type { Found } from '../../agent/operations/diagnostics/problems.ts'
import { shortTime } from '../../mesh/diagnostics/traffic-summary.ts'
import { keyOf } from '../api/objects.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { apiGroup, labels } from '../conventions.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { isFollowed } from '../pod-records.ts'
import { partitionOfNamespace } from '../settings.ts'
import { Findings } from './findings.ts'
import { openPortsFix, shownWorkload } from './fixes.ts'
import { isExposed, targetsOf } from './pod-facts.ts'
import { sharedNames } from './shared-names.ts'

/**
 * While a refusal keeps happening, its observation is stored again within 90 s. An observation older than `ongoing` therefore means that
 * the refusals have stopped.
 */
const ageMs = { ongoing: 180_000, shown: 3_600_000 } as const
const maxPerService = 5

export function kubernetesProblems(scope: Scope, observed: readonly ObservedService[]): Found[] {
  const { cluster, parts } = scope
  const findings = new Findings(scope)
  const nowMs = parts.observations.nowMs()
  const isOwn = (namespace: string) =>
    namespace !== cluster.settings.namespace && partitionOfNamespace(cluster.settings, namespace) === parts.tables.partitionName
  const workloads = [...findings.workloads].filter(([pod]) => isOwn(pod!.namespace))
  const ofObserved = observed.flatMap(record =>
    record.observations
      .filter(each => nowMs - each.lastMs < ageMs.shown)
      .flatMap(each => problemOf(findings, record, each, nowMs - each.lastMs) ?? [])
      .sort((a, b) => Number(b.severity === 'critical') - Number(a.severity === 'critical'))
      .slice(0, maxPerService),
  )
  const refusing = new Set(ofObserved.flatMap(each => (each.kind === 'plaintext-refused' ? each.service : [])))
  const labelled = [...cluster.namespaces.items.keys()].filter(each => isOwn(each) && findings.labelOf(each) === 'observe')
  const namespaces = new Set([...labelled, ...workloads.map(([pod]) => pod!.namespace)])
  return [
    ...ofObserved,
    ...workloads.flatMap(pods => (refusing.has(pods[0]!.service) ? [] : unreachableServices(findings, pods))),
    ...sharedNames(workloads.flat(), namespace => findings.servicesIn(namespace)).map(({ service, text, advice }): Found => ({
      kind: 'name-shared',
      service,
      text,
      advice,
    })),
    ...[...cluster.namespaces.items.keys()].filter(isOwn).flatMap(each => notRestarted(cluster, findings, each)),
    ...[...namespaces].filter(each => findings.isObserving(each)).map(each => observing(each, findings.labelOf(each))),
  ]
}

function problemOf(findings: Findings, record: ObservedService, seen: Observation, sinceMs: number): Found | undefined {
  if (seen.kind === 'plaintext' && (!seen.isRefused || findings.acceptsPlaintext(seen.to))) return undefined
  const finding = findings.of(record, seen)
  if (!finding) return undefined
  const { service } = record
  const isOngoing = sinceMs < ageMs.ongoing
  const found = { service, advice: finding.advice, text: isOngoing ? finding.text : `${finding.text} That was ${shortTime(sinceMs)} ago.` }
  if (seen.kind === 'call') return { ...found, kind: 'intention-missing', source: seen.caller, destination: service }
  if (seen.kind === 'lost-drain') return { ...found, kind: 'drain-lost' }
  // A refusal at a closed port is not critical, or a port scan would fail `isthmus check`.
  if (seen.isClosed) return { ...found, kind: 'port-closed' }
  return { ...found, kind: 'plaintext-refused', severity: isOngoing ? 'critical' : 'warning' }
}

/** Reports NodePort and LoadBalancer Services whose target ports all refuse plaintext. They cannot work, even if nobody has called them yet. */
function unreachableServices(findings: Findings, pods: readonly MeshPod[]): Found[] {
  const { namespace, service, labels: own, facts } = pods.at(-1)!
  const workload = { namespace, owner: facts.owner }
  if (findings.acceptsPlaintext(workload)) return []
  return findings.servicesIn(namespace).flatMap((each): Found[] => {
    const ports = isExposed(each) ? targetsOf(each, own, facts) : []
    if (ports.length === 0 || ports.some(port => facts.openPorts.includes(port))) return []
    const text = `The ${each.spec.type} Service ${each.metadata.name} leads to ${shownWorkload(workload)}, which refuses callers outside the mesh.`
    const advice = `To open its ports to all callers, without mTLS or intentions: ${openPortsFix(workload, [...ports, ...facts.openPorts])}`
    return [{ kind: 'plaintext-refused', service, text, advice }]
  })
}

/**
 * Reports pods that must be restarted before the mode `enforce` applies to them. They were created before the namespace got its inject
 * label, or before an upgrade of isthmus.
 */
function notRestarted({ endpoints }: Scope['cluster'], findings: Findings, namespace: string): Found[] {
  if (findings.labelOf(namespace) !== 'enforce') return []
  const selected = findings
    .servicesIn(namespace)
    .filter(isFollowed)
    .flatMap(service => endpoints.slicesOf(keyOf(service)).flatMap(slice => slice.endpoints))
    .filter(({ targetRef, conditions }) => targetRef?.kind === 'Pod' && conditions?.ready !== false)
  const listed = (isMeant: (pod: MeshPod | undefined) => boolean) => {
    const names = [...new Set(selected.flatMap(each => (isMeant(endpoints.podAt(each.addresses[0]!)) ? each.targetRef!.name! : [])))]
    return names.length > maxPerService ? `${names.slice(0, maxPerService).join(', ')} and more` : names.join(', ')
  }
  const [open, outdated] = [listed(pod => !pod), listed(pod => pod !== undefined && !pod.config.routesByPort)]
  const texts = [
    open && `these pods have no sidecar, so they accept any caller: ${open}`,
    outdated && `these pods have an outdated sidecar: ${outdated}`,
  ]
  const restart = `kubectl rollout restart deployment,statefulset,daemonset -n ${namespace}`
  const advice = `Restart them: ${restart}. If a pod is meant to stay outside the mesh, label its Service ${apiGroup}/service-ignore=true`
  return texts.flatMap(text =>
    text ? { kind: 'plaintext-allowed' as const, text: `The namespace ${namespace} is in the mode enforce, but ${text}.`, advice } : [],
  )
}

function observing(namespace: string, label: string | undefined): Found {
  const risk = 'its pods accept plaintext, which bypasses all denials, and allow local calls without an intention'
  if (label !== 'observe')
    return {
      kind: 'plaintext-allowed',
      text: `The namespace ${namespace} has left the mesh, but still has sidecars: ${risk}.`,
      advice: `Restart its pods, or run: kubectl label --overwrite namespace ${namespace} ${labels.inject}=enforce`,
    }
  return {
    kind: 'plaintext-allowed',
    text: `The namespace ${namespace} is in the mode observe: ${risk}.`,
    advice: `Apply the output of "isthmus intention suggest --namespace ${namespace}", then: kubectl label --overwrite namespace ${namespace} ${labels.inject}=enforce`,
  }
}
