/** Endpoints for the callers that sidecars have observed, and for the intentions that would allow them. */
import { asWritten } from '../../../../../mesh/sharing/group-expansion.ts'
import { encode } from '../../../../../lib/shape.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { ServiceIntentions } from '../../../../../mesh/config/intention-entry.ts'
import { entryWithSource, type IntentionsEntry } from '../../../../../mesh/explain/entry-with-source.ts'
import { ObservedReport, suggestionsPath, type PeerCall, type Suggestions } from '../../../../../wire/proxies/observed.ts'
import { proxyNode } from '../../../../../wire/proxies/internal-api.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { missingSources } from '../../../../operations/observed/missing-sources.ts'
import type { ObservedService } from '../../../../operations/observed/observations.ts'
import { badRequest } from '../../errors.ts'
import { filtered, permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'
import { directOnly, localCaller, proxyOf, reportOf, serviceOfProxy } from '../proxies/internal.ts'

async function report(call: Call) {
  const { sightings, peerCalls, namesFaults } = reportOf(call, ObservedReport)
  if (namesFaults && serviceOfProxy(call) === hostService) await call.agent.observations.noteNames(proxyOf(call).node, namesFaults)
  await notePeerCalls(call, peerCalls)
  if (sightings.length === 0) return json({ again: [] })
  const { platform } = call.agent.observations
  const { proxyId, node } = proxyOf(call)
  const meta = call.unfiltered.serviceOf(node, proxyId)?.meta ?? {}
  const named = sightings.map(each => (each.kind === 'call' ? { ...each, caller: localCaller(call, each.caller) ?? '' } : each))
  return json({ again: (await platform?.report(serviceOfProxy(call)!, meta, named)) ?? [] })
}

/** A proxy reports only for services that its token may register, which for a terminating gateway include the linked ones. */
async function notePeerCalls({ agent: { observations }, caller, unfiltered }: Call, calls: readonly PeerCall[]): Promise<void> {
  for (const service of new Set(calls.map(each => each.service))) {
    if (!caller.may('service', 'write', service)) continue
    const seen = calls
      .filter(each => each.service === service)
      .flatMap(({ peer, remote, isInbound, ageMs }) => {
        const peeringId = unfiltered.peering(peer).value?.id
        return peeringId ? { peeringId, remote, isInbound, lastMs: observations.nowMs() - ageMs } : []
      })
    await observations.noteLastCalls(service, seen)
  }
}

async function suggestions({ agent: { observations }, caller, query, unfiltered }: Call) {
  const mayRead = (service: string) =>
    caller.overlooks || (caller.authorizer.allows('service', 'read', service) && caller.authorizer.allows('intention', 'read', service))
  const observed = (await observations.list()).filter(each => mayRead(each.service))
  const [namespace, withDenied] = [query.get('k8s-namespace') ?? '', query.has('denied')]
  if (observations.platform) return json(observations.platform.suggest(observed, { namespace, withDenied }))
  if (namespace !== '') throw badRequest('this cluster does not run on Kubernetes, so it has no namespaces; omit the namespace')
  return json(suggestEntries(unfiltered, observed, withDenied))
}

function suggestEntries(tables: Tables, observed: readonly ObservedService[], withDenied: boolean): Suggestions {
  const found = observed.map(each => ({ service: each.service, ...missingSources(tables, each, withDenied) }))
  const Entries = found.flatMap(({ service, callers }) => {
    const stored = asWritten(tables.configEntry('service-intentions', service).value)
    let entry = stored && (encode(ServiceIntentions, stored) as IntentionsEntry)
    for (const Name of callers) entry = JSON.parse(entryWithSource(entry, service, { Name, Action: 'allow' })) as IntentionsEntry
    return callers.length > 0 ? [entry!] : []
  })
  return { Entries, Notes: found.flatMap(each => each.notes) }
}

export const observedRoutes: Route[] = [
  route('PUT', '/v1/internal/isthmus/observed/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    what: 'a proxy reports its calls with peers; in a pod, also its callers, plaintext and a lost drain',
    handler: report,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('GET', suggestionsPath, {
    scope: 'partition',
    needs: filtered,
    what: 'returns the intentions that allow the recorded calls, and lists plaintext callers',
    handler: suggestions,
    takes: ['k8s-namespace', 'denied'],
  }),
]
