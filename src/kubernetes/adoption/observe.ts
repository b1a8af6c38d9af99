/**
 * Turns the sidecar reports of one admin partition into Kubernetes events, problems and suggested resources. Every server runs this, not
 * only the leader, because a sidecar may report to any server.
 */
import { LRUCache } from 'lru-cache'
import { plainText } from '../../lib/text/advice.ts'
import { observationKey, type Observation, type ObservedService } from '../../agent/operations/observed/observations.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { podMeta } from '../../mesh/catalog/kubernetes.ts'
import { shortTime } from '../../mesh/diagnostics/traffic-summary.ts'
import type { Sighting, Suggestions } from '../../wire/proxies/observed.ts'
import { postEvent } from '../controllers/events.ts'
import type { Scope } from '../controllers/work-queue.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { hasLostName } from '../pod-records.ts'
import { Findings, isClosedPort } from './findings.ts'
import { kubernetesProblems } from './problems.ts'
import { Sources } from './sources.ts'

/** Kubernetes deletes an event after an hour, so an event that still applies is posted again after `repeatMs`. */
const events = { repeatMs: 1_800_000, perPod: 20 } as const

export function observeCallers(scope: Scope): void {
  const { cluster, parts } = scope
  const { observations } = parts
  const sources = new Sources(cluster)
  const announce = announcer(scope)
  observations.platform = {
    async report(service, meta, sightings) {
      const pod = await podOf(scope, meta)
      // Verify that the pod belongs to the service. The pod's name comes from the proxy's own metadata, which could point to another
      // service's pod.
      if (!pod?.names.some(each => each.service === service)) return []
      const described = await Promise.all(sightings.map(each => describe(scope, sources, pod, each)))
      const seen = described.filter(each => typeof each === 'object')
      await observations.note(service, seen)
      void announce(pod, { service, observations: seen })
      return described.flatMap((each, i) => (each === 'again' ? i : []))
    },
    problems: async () => kubernetesProblems(scope, await observations.list()),
    suggest: (observed, options) => suggest(scope, observed, options),
  }
}

async function podOf({ cluster }: Scope, meta: Readonly<Record<string, string>>): Promise<MeshPod | undefined> {
  const { [podMeta.namespace]: namespace = '', [podMeta.name]: name = '', [podMeta.uid]: uid = '' } = meta
  const pod = await cluster.findPod(namespace, name, uid)
  return pod && !hasLostName(cluster, pod) ? pod : undefined
}

async function describe({ cluster, parts }: Scope, sources: Sources, pod: MeshPod, sighting: Sighting) {
  const { namespace, uid, facts } = pod
  const [to, lastMs] = [{ namespace, owner: facts.owner }, parts.observations.nowMs()]
  if (sighting.kind === 'call') return sighting.caller === '' ? undefined : { ...sighting, namespace, lastMs }
  if (sighting.kind === 'lost-drain') return { ...sighting, to, hasOwnHook: facts.hasOwnHook, lastMs }
  const { mayWait, ...connection } = sighting
  const source = await sources.of(sighting.address, !mayWait)
  if (source === 'later') return mayWait ? 'again' : undefined
  const services = [...cluster.services.items.values()].filter(each => each.metadata.namespace === namespace)
  const isClosed = isClosedPort(cluster, pod, sighting.port, services)
  return { ...connection, to: { ...to, uid }, isClosed, ...(source !== 'none' && { from: source }), lastMs }
}

function eventReason(seen: Observation): string | undefined {
  if (seen.kind === 'lost-drain') return 'MeshDrainLost'
  if (!seen.isRefused) return undefined
  if (seen.kind === 'call') return 'MeshCallDenied'
  return seen.isClosed ? 'MeshPortClosed' : 'MeshPlaintextRefused'
}

/** Returns a function that posts Kubernetes events for new observations. A failed post is retried at the sidecar's next report. */
function announcer(scope: Scope): (pod: MeshPod, observed: ObservedService) => Promise<void> {
  const { cluster, parts } = scope
  const posted = new LRUCache<string, Set<string>>({ max: 10_000 })
  return async (pod, observed) => {
    const period = Math.floor(parts.observations.nowMs() / events.repeatMs)
    const known = posted.get(`${pod.uid} ${period}`) ?? new Set<string>()
    posted.set(`${pod.uid} ${period}`, known)
    let findings: Findings | undefined
    for (const seen of observed.observations) {
      const [key, reason] = [observationKey(seen), eventReason(seen)]
      if (!reason || known.has(key) || (known.size >= events.perPod && seen.kind !== 'lost-drain')) continue
      const finding = (findings ??= new Findings(scope)).of(observed, seen)
      if (!finding) continue
      known.add(key)
      await postEvent(cluster, pod, { reason, message: `${finding.text} ${plainText(finding.advice)}`, id: `${key} ${period}` }).catch(
        (error: unknown) => {
          known.delete(key)
          cluster.logger.warn({ pod: `${pod.namespace}/${pod.name}`, problem: messageOf(error) }, `cannot post the event ${reason}`)
        },
      )
    }
  }
}

function suggest(scope: Scope, all: readonly ObservedService[], options: { namespace: string; withDenied: boolean }): Suggestions {
  const { cluster, parts } = scope
  // With a stale cache, a suggestion could replace an existing ServiceIntentions resource and drop its sources.
  if (![cluster.pods, cluster.configMaps, ...cluster.resources.values()].every(each => each.isCurrent))
    throw new MeshError(
      'unavailable',
      'the server has no current list of the ServiceIntentions; try again when it reaches the Kubernetes API',
    )
  const findings = new Findings(scope)
  const found = all.flatMap(observed => {
    const { service, observations } = observed
    const namespace = observations.map(each => (each.kind === 'call' ? each.namespace : each.to.namespace)).find(Boolean)
    if (options.namespace && options.namespace !== namespace) return []
    if (namespace !== undefined && cluster.names.belongsToAnother(service, namespace)) return []
    const plaintext = observations.flatMap(seen => {
      const finding = seen.kind === 'plaintext' && findings.of(observed, seen)
      const age = shortTime(Math.max(60_000, parts.observations.nowMs() - seen.lastMs))
      return finding ? [{ Text: `${finding.text} Last seen within ${age}.`, Next: plainText(finding.advice) }] : []
    })
    return [{ ...findings.intentions.suggest(observed, namespace, options.withDenied), plaintext }]
  })
  return {
    Resources: found.flatMap(each => each.Resources),
    Notes: [...found.flatMap(each => each.Notes), ...found.flatMap(each => each.plaintext)],
  }
}
