/** A write keeps the protective settings that it omits (mesh/validation/restrictions.ts), whereas a form removes what the user deletes. */
import type { keptKeys } from '../../mesh/validation/kept-keys.ts'

const blocks: { [Kept in (typeof keptKeys)[number] as Kept['key']]: Kept['block'] } = {
  'isthmus-source-address': 'Meta',
  'isthmus-dial-address': 'Meta',
  'isthmus-host-header': 'Meta',
  'isthmus-derived-host': 'Meta',
  'isthmus-forward-certs': 'Meta',
  isthmus_redirect_to_https: 'Meta',
  isthmus_reverse_sessions: 'Config',
}

const emptyFields = { PeerLimits: [], HideTermsFromPeers: false, Guests: {}, RateLimits: {}, VirtualPorts: [], Exceptions: [] }

type Fields = Record<string, unknown>

/** Adds an empty value for each setting that the user has deleted, so that the write removes it. Both entries are in the API's form. */
export function withRemovals(before: object | null, after: object): object {
  const stored: Fields = { ...before }
  const entry = withEmpty(after, Object.fromEntries(Object.entries(emptyFields).filter(([name]) => stored[name])))
  for (const [key, block] of Object.entries(blocks)) {
    if ((stored[block] as Fields | undefined)?.[key] === undefined) continue
    const name = spellingIn(entry, block) ?? block
    entry[name] = { [key]: '', ...(entry[name] as Fields | undefined) }
  }
  const { Sources } = entry
  return Array.isArray(Sources)
    ? { ...entry, Sources: Sources.map((each: object) => withEmpty({ ...each }, { ExpiresAt: '', Limits: {} })) }
    : entry
}

function withEmpty(given: object, empty: Fields): Fields {
  return { ...given, ...Object.fromEntries(Object.entries(empty).filter(([name]) => !spellingIn(given, name))) }
}

/** The API ignores case and underscores in the names of fields. */
function spellingIn(given: object, name: string): string | undefined {
  return Object.entries(given).find(
    ([each, value]) => value !== undefined && each.replaceAll('_', '').toLowerCase() === name.toLowerCase(),
  )?.[0]
}
