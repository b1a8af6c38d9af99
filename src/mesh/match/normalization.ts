/** `RequestNormalization` of the mesh entry: how a sidecar changes or rejects a request before it applies the intentions. The steps are Envoy's, in its order. */
import type { RequestNormalization } from '../config/entry-members.ts'
import type { EditableRequest } from './header-edit.ts'
import { removeDotSegments } from './path.ts'

const slashActions = [
  'IMPLEMENTATION_SPECIFIC_DEFAULT',
  'KEEP_UNCHANGED',
  'REJECT_REQUEST',
  'UNESCAPE_AND_REDIRECT',
  'UNESCAPE_AND_FORWARD',
]
const underscoreActions = ['ALLOW', 'REJECT_REQUEST', 'DROP_HEADER']

export function normalizationProblem(settings: RequestNormalization = {}): string | undefined {
  const check = (name: string, value: string | undefined, known: string[]) =>
    value && !known.includes(value)
      ? `RequestNormalization.${name} ${JSON.stringify(value)} is invalid; use one of ${known.join(', ')}`
      : undefined
  return (
    check('PathWithEscapedSlashesAction', settings.pathWithEscapedSlashesAction, slashActions) ??
    check('HeadersWithUnderscoresAction', settings.headersWithUnderscoresAction, underscoreActions)
  )
}

interface Request {
  readonly path: string
  /** Headers as a flat list: lower-case name, value, name, value… */
  readonly headers: readonly string[]
}

export interface Normalized {
  path: string
  /** Names of the headers to remove. */
  dropped: string[]
  /** Set if the request must not be forwarded. Status 307 is a redirect to `path`. */
  refusal?: { status: 400 | 307; text: string }
}

export function normalize(settings: RequestNormalization, { path: sent, headers }: Request): Normalized {
  const { pathWithEscapedSlashesAction: slashes, headersWithUnderscoresAction: underscores } = settings
  const reject = (text: string): Normalized => ({ path: sent, dropped: [], refusal: { status: 400, text } })
  const dropped = underscores && underscores !== 'ALLOW' ? headers.filter((name, i) => i % 2 === 0 && name.includes('_')) : []
  if (dropped.length > 0 && underscores !== 'DROP_HEADER') return reject('a header name has an underscore')
  const unescaped = sent.replace(/%2f|%5c/gi, decodeURIComponent)
  const text = 'the path has an escaped slash'
  if (unescaped !== sent && slashes === 'REJECT_REQUEST') return reject(text)
  let path = slashes?.startsWith('UNESCAPE') ? unescaped : sent
  if (!settings.insecureDisablePathNormalization) path = canonical(path)
  if (settings.mergeSlashes) path = path.replace(/\/{2,}/g, '/')
  if (unescaped === sent || slashes !== 'UNESCAPE_AND_REDIRECT') return { path, dropped }
  // A location that begins with two slashes would name another host.
  return { path: path.replace(/^[/\\]+/, '/'), dropped, refusal: { status: 307, text } }
}

/** Normalizes an inbound request in place, before intentions are applied. Returns the refusal, if any, with the normalized target. */
export function normalizeInbound(
  settings: RequestNormalization | undefined,
  head: EditableRequest,
  newRequestId: () => string,
): Refusal | undefined {
  const refusal = settings && applyNormalization(settings, head)
  // Add these headers before authorization, so that an open tunnel is later re-authorized with the same headers.
  if (head.get('x-request-id') === undefined) head.append('x-request-id', newRequestId())
  if (head.get('x-forwarded-proto') === undefined) head.append('x-forwarded-proto', 'http')
  return refusal
}

type Refusal = NonNullable<Normalized['refusal']> & { target: string }

function applyNormalization(settings: RequestNormalization, head: EditableRequest): Refusal | undefined {
  const { path, dropped, refusal } = normalize(settings, head)
  const target = path + head.target.slice(head.path.length)
  if (refusal) return { ...refusal, target }
  for (const name of dropped) head.remove(name)
  if (path !== head.path) head.retarget(target)
  return undefined
}

/**
 * Normalizes a path by RFC 3986, 6.2.2.2 and 6.2.2.3, treating backslashes as slashes. A path with a malformed escape stays unchanged,
 * because decoding it could create a new escape.
 */
function canonical(path: string): string {
  if (!/[%\\]|\/\./.test(path) || /%(?![0-9a-f]{2})/i.test(path)) return path
  const decoded = path.replace(/%(?:2[de]|3\d|[46][1-9a-f]|[57][0-9a]|5f|7e)/gi, decodeURIComponent)
  return removeDotSegments(decoded.replaceAll('\\', '/'))
}
