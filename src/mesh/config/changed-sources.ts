/**
 * Reduces two versions of a `service-intentions` entry to the sources that may differ. This saves work for a service that is shared with
 * many peers, whose entry has a source for each of them.
 */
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

/** Checks the shape as well as the kind, because a stored record may be damaged. */
function isIntentions(value: unknown): value is ServiceIntentions {
  const { kind, sources } = (value ?? {}) as Partial<ServiceIntentions>
  return kind === 'service-intentions' && Array.isArray(sources)
}
