/** Decides which observed callers need an intention. A caller that any intention matches gets none, so that a suggestion never overrides a denial. */
import { compareText } from '../../../lib/collections/order.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { type IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import type { Suggestions } from '../../../wire/proxies/observed.ts'
import { changeView } from '../../state/catalog/entries/change-view.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { ObservedService } from './observations.ts'
import { EffectiveAccess } from '../../../mesh/authorization/effective-access.ts'
import { withoutOwnPartition } from '../../../mesh/config/entry-partition.ts'

type Source = Pick<IntentionSource, 'name' | 'peer' | 'partition' | 'samenessGroup' | 'action' | 'permissions'>

/** Returns the source that applies to a local caller, if any. `pending` has sources of the service that may not be stored yet. */
export function matchingSource(tables: Tables, caller: string, service: string, pending: readonly Source[] = []): Source | undefined {
  const stored = (name: string) => tables.configEntry('service-intentions', name).value
  const added = withoutOwnPartition(
    ServiceIntentions.parse({ kind: 'service-intentions', name: service, sources: pending }),
    tables.partitionName,
  ) as ServiceIntentions
  const { expand } = changeView(tables)
  const own = { ...added, sources: [...(stored(service)?.sources ?? []), ...expand(added).sources] }
  const entries = { intentions: (name: string) => (name === service ? own : stored(name)), protocol: () => 'http' }
  return new EffectiveAccess(entries, { defaultAction: 'allow' }).of({ name: caller }, service).source
}

/** Returns the observed callers that no intention matches. `withDenied` includes callers whose latest call the default policy denied. */
export function missingSources(
  tables: Tables,
  { service, observations }: ObservedService,
  withDenied: boolean,
  pending?: readonly Source[],
): { callers: string[]; notes: Suggestions['Notes'] } {
  const calls = observations.filter(each => each.kind === 'call')
  const callers: string[] = []
  const notes: Suggestions['Notes'] = []
  for (const caller of [...new Set(calls.map(each => each.caller))].sort(compareText)) {
    const latest = calls.find(each => each.caller === caller)!
    const byDefault = calls.find(each => each.caller === caller && !each.hasIntention)
    const source = matchingSource(tables, caller, service, pending)
    const why = `isthmus why ${shellWord(caller)} ${shellWord(service)}`
    if (source?.action === 'deny') notes.push({ Text: `${caller} has called ${service}, and an intention denies that.`, Next: why })
    else if (source?.permissions?.length && byDefault)
      notes.push({
        Text: `${caller} has sent requests to ${service} that no permission of its intention matched. Without a default that allows them, they fail.`,
        Next: `add a permission for them; to see them: isthmus tap ${shellWord(service)}`,
      })
    else if (source) continue
    // Without `withDenied`, suggest only a caller that the default policy allowed. If an intention matched the call and was deleted since,
    // that intention may have denied the call, or its deletion was meant to stop the calls.
    else if (withDenied || (!latest.isRefused && !latest.hasIntention)) callers.push(caller)
    else
      notes.push({
        Text: `${caller} has called ${service}, ${latest.hasIntention ? 'and its intention was deleted since' : 'and was denied because no intention allows that'}.`,
        Next: 'to include such calls, add --denied',
      })
  }
  return { callers, notes }
}
