/** Anyone may call an exposed path, so the app must get neither a claimed identity nor a header that leads to another path. */
import { namesOtherPath } from '../../mesh/match/overrides.ts'
import { withoutIdentity } from '../identity/xfcc.ts'

export function forExposedPath<Headers extends object>(headers: Headers): Headers {
  const kept = withoutIdentity(headers)
  for (const name of Object.keys(kept)) if (namesOtherPath(name)) Reflect.deleteProperty(kept, name)
  return kept
}
