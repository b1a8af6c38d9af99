/** Narrows two versions of an entry to what may differ, because the intentions of a service that is shared with many peers have a source for each. */
import { withoutCommonEnds } from '../../lib/collections/same-json.ts'
import type { ServiceIntentions } from './intention-entry.ts'

/** Use the result only to compare sources: it lacks unchanged ones. Values other than two `service-intentions` entries are returned as they are. */
export function withChangedSources<Before, After>(before: Before, after: After, context = 0): [Before, After] {
  if (!isIntentions(before) || !isIntentions(after)) return [before, after]
  const [old, next] = withoutCommonEnds(before.sources, after.sources, context)
  return [
    { ...before, sources: old },
    { ...after, sources: next },
  ]
}

/** A stored record may be damaged. */
function isIntentions(value: unknown): value is ServiceIntentions {
  const { kind, sources } = (value ?? {}) as Partial<ServiceIntentions>
  return kind === 'service-intentions' && Array.isArray(sources)
}
